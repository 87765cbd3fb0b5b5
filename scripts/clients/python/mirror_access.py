"""`roost mirror` copies znodes with private ACLs from a real ZooKeeper, with digest and SASL logins."""

from kazoo.security import CREATOR_ALL_ACL
from mirror_support import LOGIN, USER, MirrorTest
from suite import main

OWNER = "shop:shop-password"
OTHER_TEAM = "billing:billing-password"


class OpenServers(MirrorTest):
    def take_private_lock(self, path):
        holder = self.connect(self.source, OWNER)
        holder.ensure_path(path)
        holder.default_acl = CREATOR_ALL_ACL

        lock = holder.Lock(path)
        lock.acquire()
        return lock

    def test_an_unreadable_copy_of_a_lock_is_neither_equal_nor_finished(self):
        lock = self.take_private_lock("/lock")
        complaint = f"/lock/{lock.node}: cannot read this copy"
        options = f"--path /lock --from-auth {OWNER}"

        with self.following(options) as mirror:
            lock.client.stop()
            self.assertIn(complaint, self.mirror(f"{options} --verify --existing merge", status=1))
            self.wait_for_line(mirror, complaint)

        output = self.finish("--path /lock", status=1)
        self.assertIn("not finished", output)
        self.assertIn(complaint, output)

        self.assertIn("deleted 1 copy", self.finish(f"--path /lock --to-auth {OWNER}"))
        self.assertTrue(self.connect(self.target, OWNER).Lock("/lock").acquire(blocking=False))

    def test_a_lock_below_an_unreadable_copy_is_not_finished(self):
        self.take_private_lock("/nested/lock")
        with self.following(f"--path /nested --from-auth {OWNER}"):
            self.connect(self.target, OWNER).set_acls("/nested/lock", CREATOR_ALL_ACL)

        self.assertIn("/nested/lock: cannot read this copy", self.finish("--path /nested", status=1))

    def test_unreadable_copies_do_not_prevent_finishing_if_none_is_ephemeral(self):
        owner = self.connect(self.source, OWNER)
        owner.create("/settings", acl=CREATOR_ALL_ACL)

        self.mirror(f"--path /settings --from-auth {OWNER}")
        self.assertIn("deleted 0 copies", self.finish("--path /settings"))

    def test_a_private_copy_does_not_prevent_finishing_if_a_lock_elsewhere_has_been_deleted(self) -> None:
        lock = self.take_private_lock("/mixed/lock")
        self.connect(self.source).create("/mixed/settings/color", makepath=True)
        with self.following(f"--path /mixed --from-auth {OWNER}"):
            pass

        owner = self.connect(self.target, OWNER)
        owner.set_acls("/mixed/settings", CREATOR_ALL_ACL)
        owner.delete(f"/mixed/lock/{lock.node}")
        self.assertIn("deleted 0 copies", self.finish("--path /mixed"))

    def test_a_merge_ignores_the_private_znodes_of_other_teams(self):
        other_team = self.connect(self.target, OTHER_TEAM)
        other_team.create("/shared")
        other_team.create("/shared/billing", b"theirs", acl=CREATOR_ALL_ACL)
        self.take_private_lock("/shared/lock")
        options = f"--path /shared --from-auth {OWNER} --to-auth {OWNER}"

        with self.following(f"{options} --existing merge"):
            self.assertIn("are equal", self.mirror(f"{options} --verify --existing merge"))
        self.assertIn("deleted 1 copy", self.finish(f"--path /shared --to-auth {OWNER}"))
        self.assertEqual(other_team.get("/shared/billing")[0], b"theirs")

        self.assertIn("/shared/billing: it exists only in the target", self.mirror(f"{options} --verify", status=1))

    def test_an_unreadable_target_does_not_count_as_empty(self):
        self.connect(self.source, OWNER).create("/taken", b"ours")
        self.connect(self.target, OTHER_TEAM).create("/taken", b"theirs", acl=CREATOR_ALL_ACL)

        self.assertIn("cannot read", self.mirror("--path /taken", status=1))
        self.assertIn("already exists", self.mirror(f"--path /taken --to-auth {OTHER_TEAM}", status=1))

    def test_an_unreadable_folder_of_a_service_in_roost_is_reported(self):
        owner = self.connect(self.target, OWNER)
        owner.ensure_path("/services/web")
        owner.create("/services/web/metadata", acl=CREATOR_ALL_ACL)

        copy = f"mirror --from {self.target} --to {self.target} --path /services --as /ns/copy/services"
        self.assertIn("/services/web/metadata: cannot read it in the source", self.roost(copy, status=1))

    def test_a_rollback_reports_private_instances(self):
        owner = self.connect(self.target, OWNER)
        self.roost("""policy set curator back '{"pattern":"/ns/back/services/*"}' --reason test""")
        for service, private in [("a", "providers/x"), ("b", "providers")]:
            owner.create(f"/ns/back/services/{service}/providers/x", b'{"host":"h","port":80}', makepath=True)
            owner.set_acls(f"/ns/back/services/{service}/{private}", CREATOR_ALL_ACL)

        output = self.roost(f"mirror --from {self.target} --to {self.source} --path /ns/back", status=1)
        self.assertIn("/services/a/x: cannot read it in the source", output)
        self.assertIn("/services/b/providers: cannot read it in the source", output)

    def test_a_file_combines_a_sasl_user_with_digest_users(self):
        self.connect(self.source, OWNER).create("/both")
        self.connect(self.source, OWNER).create("/both/digest", acl=CREATOR_ALL_ACL)
        self.connect(self.source).create("/both/sasl", acl=CREATOR_ALL_ACL)
        logins = self.directory / "logins"
        logins.write_text(f"{LOGIN}\n{OWNER}\n")
        options = f"--path /both --from-auth-file {logins} --to-auth-file {logins}"

        self.assertRegex(self.mirror(options, status=1), "/both/sasl: cannot read it .* add --from-sasl")
        self.assertIn("3 znodes: 1 created", self.mirror(f"{options} --from-sasl"))

    def test_a_wrong_sasl_password_fails_although_the_server_keeps_the_connection(self):
        self.assertIn("password is wrong", self.mirror(f"--from-sasl --from-auth {USER}:wrong", status=1))


class SecuredServers(MirrorTest):
    is_secured = True

    def test_a_tree_moves_to_roost_and_back_with_sasl(self):
        original = self.connect(self.source)
        original.create("/owned/secret", b"1", acl=CREATOR_ALL_ACL, makepath=True)
        options = f"--path /owned --from-auth {LOGIN} --from-sasl --to-auth {LOGIN} --to-sasl"

        self.mirror(options)
        copy = self.connect(self.target)
        self.assertEqual(copy.get_acls("/owned/secret")[0], original.get_acls("/owned/secret")[0])
        self.finish(f"--path /owned --to-auth {LOGIN}")

        copy.set("/owned/secret", b"2")
        self.roost(f"mirror --from {self.target} --to {self.source} {options} --existing replace")
        self.assertEqual(original.get("/owned/secret")[0], b"2")

    def test_a_failed_login_says_what_to_change(self):
        for options, status, advice in [
            ("", 1, "requires authentication: set ROOST_FROM_AUTH"),
            (f"--from-auth {LOGIN}", 1, "add --from-sasl"),
            (f"--from-auth {USER}:wrong --from-sasl", 1, "password is wrong"),
            (f"--from-auth {LOGIN} --from-sasl --to-auth {self.admin} --to-sasl", 1, "may not use SASL"),
            ("--from-sasl", 2, "needs ROOST_FROM_AUTH"),
        ]:
            self.assertIn(advice, self.mirror(options, status))

    def test_an_administrator_is_told_to_authenticate_as_the_owner(self):
        self.connect(self.source).create("/private/child", acl=CREATOR_ALL_ACL, makepath=True)
        options = f"--path /private --from-auth {LOGIN} --from-sasl"

        output = self.mirror(f"{options} --to-auth {self.admin}", status=1)
        self.assertIn("set ROOST_TO_AUTH to the owner or the superuser; ACLs also apply to administrators", output)

        # The first attempt has left the mirror's state, which belongs to the administrator.
        self.assertIn("--to-auth-file", self.mirror(f"{options} --to-auth {LOGIN}", status=1))
        logins = self.directory / "logins"
        logins.write_text(f"{self.admin}\n{LOGIN}\n")
        self.assertIn("2 znodes: 1 created", self.mirror(f"{options} --to-auth-file {logins}"))


if __name__ == "__main__":
    main()
