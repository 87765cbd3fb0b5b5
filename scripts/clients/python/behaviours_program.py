"""Performs the steps of behaviours.py with the Python library. Each step and its outcome is one line of JSON."""

import json
import sys

import roost

PATIENCE_S = 30


class Steps:
    def connect(self, options):
        self.client = roost.Client(**options, timeout=PATIENCE_S)
        self.followed = {}
        self.loops = {}

    def close(self):
        self.client.close()

    def create(self, path, data=""):
        self.client.create(path, data, parents=True)

    def set(self, **arguments):
        self.client.set(**arguments)

    def delete(self, **arguments):
        self.client.delete(**arguments)

    def check(self, **arguments):
        self.client.multi([{"op": "check", **arguments}])

    def exists(self, path):
        znode = self.client.exists(path)
        return znode and znode.text

    def follow(self, name, kind, path, timeout=PATIENCE_S, **options):
        follow = self.client.follow if kind == "value" else getattr(self.client, f"follow_{kind}")
        self.followed[name] = follow(path, **options)
        if timeout:
            self.followed[name].get(timeout)

    def unfollow(self, of):
        self.followed[of].close()

    def stale(self, of):
        return self.followed[of].stale

    def next_state(self, of):
        followed = self.followed[of]
        if isinstance(followed, roost.FollowedValue):
            return next(self.loops.setdefault(of, iter(followed)))
        return {key: znode.text for key, znode in next(self.loops.setdefault(of, followed.changes())).items()}

    def next_event(self, of):
        change = next(self.loops.setdefault(of, iter(self.followed[of])))
        return f"{change.kind} {change.znode.path}"

    def discard(self, of):
        del self.followed[of], self.loops[of]

    def register(self, name):
        self.registration = self.client.register(name, port=9001, ttl=600).start(PATIENCE_S)

    def drain(self):
        self.registration.drain(grace=0)

    def providers(self, name):
        return len(self.client.service(name).providers(PATIENCE_S))

    def lock(self, path):
        self.client.lock(path, ttl=600).acquire()

    def session(self, path):
        self.client.session(ttl=600).open().create(path, ephemeral=True)


steps = Steps()
for line in sys.stdin:
    step = json.loads(line)
    try:
        outcome = {"result": getattr(steps, step.pop("do"))(**step)}
    except (roost.RoostError, TimeoutError) as error:
        outcome = {"error": getattr(error, "code", "timeout"), "message": str(error)}
    print(json.dumps(outcome), flush=True)
