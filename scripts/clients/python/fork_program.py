"""A server that subscribes and then forks, like `gunicorn --preload`. The argument is `threads` or `gevent`."""

import sys

if sys.argv[1] == "gevent":
    import gevent.monkey

    gevent.monkey.patch_all()

import errno
import os
import socket
import unittest.mock
import uuid

import roost

# A busy machine must not pass for an outage.
roost._watch.REFRESH_S = roost._service.REFRESH_S = PATIENCE_S = 30

check = unittest.TestCase()
client = roost.Client()
name = uuid.uuid4().hex
path = client.create(f"/{name}/a", "old", parents=True)
registration = client.register(name, port=9001).start(PATIENCE_S)

value = client.follow(path)
children = client.follow_children(f"/{name}")
service = client.service(name)
check.assertEqual((value.get(), list(children.get()), len(service.providers())), ("old", ["a"], 1))

job, submit = os.pipe()
if worker := os.fork():
    client.set(path, "new")
    registration.close()
    os.write(submit, b"x")
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(worker, 0)[1]))

os.close(submit)
os.read(job, 1)
check.assertEqual((value.get(PATIENCE_S), service.providers(PATIENCE_S)), ("new", ()))

changes = iter(children)
check.assertEqual(next(changes).znode.text, "new")
for text in "123":
    client.set(path, text)
    check.assertEqual(next(changes).znode.text, text)

# A worker that cannot reach the cluster still has its parent's state.
check.assertIn("3", value)
if worker := os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(worker, 0)[1]))

with unittest.mock.patch.object(socket.socket, "connect_ex", return_value=errno.ECONNREFUSED):
    check.assertEqual((value.get(), value.stale, service.providers(), service.stale), ("3", True, (), True))
