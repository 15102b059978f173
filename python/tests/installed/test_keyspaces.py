"""No class gets the keys of another class that merely has the same name."""

import subprocess
import sys

import mobula
from nodes import Nodes

from support import PATIENCE_S, WithNode, get

SESSION = """
import mobula

@mobula.actor({options})
class Session:
    def __init__(self):
        self.notes = []

    @mobula.stored
    def note(self, text):
        self.notes.append(text)
        return self.notes

def note(text):
    return mobula.get(Session.keyed("17").note.remote(text))

def note_through(session, text):
    return mobula.get(session.note.remote(text))

mobula.init({address}, key_file="../script.key", certificate="../script.cert")
print({use})
"""


def counter(name, module, file, /, **options):
    """Returns a class as that file would define it."""
    source = f"class {name}:\n count = 0\n def add(self): self.count += 1; return self.count"
    names = {"__name__": module}
    exec(compile(source, file, "exec"), names)
    return mobula.actor(names[name], **options)


def add(cls):
    return get(cls.keyed("anna").add.remote())


class OnPrivateNode(WithNode):
    def test_a_class_of_a_script_needs_no_keyspace_in_the_script_or_in_its_tasks(self):
        cls = counter("Door", "__main__", "/app/main.py")
        in_task = mobula.task(lambda: mobula.get(cls.keyed("anna").add.remote()))
        self.assertEqual([get(in_task.remote()), add(cls)], [1, 2])

    def test_a_state_is_refused_to_another_module_but_not_to_its_own_as_a_script(self):
        self.assertEqual(add(counter("Till", "apps.shop", "apps/shop.py")), 1)
        self.assertEqual(add(counter("Till", "__main__", "shop.py")), 2)
        with self.assertRaisesRegex(mobula.MobulaError, "cafe.Till would get .* of apps.shop.Till"):
            add(counter("Till", "cafe", "cafe.py"))
        self.assertEqual(add(counter("Till", "cafe", "cafe.py", keyspace="cafe.tills")), 1)

    def test_a_script_has_one_name_however_it_is_loaded(self):
        self.assertEqual(add(counter("Tray", "__main__", "/app/shop.v2.py")), 1)
        self.assertEqual(add(counter("Tray", "app_shop_v2", "/app/shop.v2.py")), 2)
        with self.assertRaisesRegex(mobula.MobulaError, "audit.Tray would get .* of shop.v2.Tray"):
            add(counter("Tray", "__main__", "/app/audit/__main__.py"))

    def test_a_handle_keeps_its_key_after_another_script_has_stated_that_keyspace(self):
        handle = counter("Shelf", "__main__", "/app/orders.py").keyed("anna")
        self.assertEqual(get(handle.add.remote()), 1)
        self.assertEqual(add(counter("Shelf", "__main__", "/app/audit.py", keyspace="Shelf")), 2)
        self.assertEqual(get(handle.add.remote()), 3)

    def test_a_script_keeps_its_keys_when_its_methods_come_from_elsewhere(self):
        base = type(counter("Base", "base", "base.py")())
        inheriting = mobula.actor(type("Bin", (base,), {"__module__": "__main__"}))
        self.assertEqual([add(inheriting), add(counter("Bin", "__main__", "/app/shop.py"))], [1, 2])
        self.assertEqual(add(inheriting), 3)
        with self.assertRaisesRegex(mobula.MobulaError, "a key of __main__.Bin"):
            add(counter("Bin", "cafe", "cafe.py"))

    def test_a_state_is_refused_to_another_script_but_not_to_another_version_of_its_own(self):
        self.assertEqual(add(counter("Desk", "__main__", "/v1/shop.py")), 1)
        self.assertEqual(add(counter("Desk", "__main__", "/v2/shop.py")), 2)
        self.assertEqual(add(counter("Desk", "apps.shop", "/v3/apps/shop.py")), 3)
        other = counter("Desk", "__main__", "/v2/chat.py").keyed("anna")
        refusal = "chat.Desk would get the state of a key of shop.Desk.*keyspace='Desk'"
        for ref in other.add.remote(), mobula.state_of(other):
            self.assertRaisesRegex(mobula.MobulaError, refusal, get, ref)
        self.assertRaisesRegex(mobula.EntityFailed, refusal, other.add.call_once, "first")
        self.assertEqual(add(counter("Desk", "__main__", "/v2/chat.py", keyspace="Desk")), 4)

    def test_the_state_of_a_stated_keyspace_is_refused_to_a_class_that_only_has_its_name(self):
        self.assertEqual(add(counter("Safe", "__main__", "/app/payroll.py", keyspace="Safe")), 1)
        with self.assertRaisesRegex(mobula.MobulaError, "a key of payroll.Safe"):
            add(counter("Safe", "__main__", "/app/shop.py"))
        self.assertEqual(add(counter("Safe", "__main__", "/app/shop.py", name="Safe")), 2)

    def test_a_keyspace_names_no_ordinary_instance(self):
        cls = counter("Lamp", "__main__", "/app/main.py", keyspace="lamps")
        lamps = [cls.remote(), cls.remote(), cls.keyed("hall")]
        self.assertEqual(get([lamp.add.remote() for lamp in lamps]), [1, 1, 1])
        self.assertEqual(mobula.list_keys(cls), ["hall"])
        self.assertRaises(LookupError, mobula.lookup, "lamps")

    def test_a_keyspace_cannot_reach_into_another(self):
        for keyspace in "", "lamps/hall", 7:
            with self.subTest(keyspace), self.assertRaisesRegex(ValueError, "`keyspace` must be a name"):
                counter("Lamp", "__main__", "/app/main.py", keyspace=keyspace)


class InCluster(Nodes):
    def setUp(self):
        super().setUp()
        self.start("host")
        self.admit("script")

    def run_main(self, team, use, options=""):
        folder = self.folder / team
        folder.mkdir(exist_ok=True)
        source = SESSION.format(options=options, address=repr(self.addresses[0]), use=use)
        (folder / "main.py").write_text(source)
        command = [sys.executable, "main.py"]
        return subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=PATIENCE_S)

    def test_scripts_of_one_name_share_only_the_keys_that_they_name(self):
        done = self.run_main("payroll", "note('salary')", "keyspace='Session'")
        self.assertEqual(done.stdout, "['salary']\n", done.stderr)

        for use in (
            "note('tea')",
            "mobula.get(mobula.task(note).remote('tea'))",
            "mobula.get(mobula.task(note_through).remote(Session.keyed('17'), 'tea'))",
            "mobula.list_keys(Session)",
            "mobula.kill(Session.keyed('17'), restart=True)",
        ):
            with self.subTest(use):
                done = self.run_main("shop", use)
                self.assertEqual((done.returncode, done.stdout), (1, ""))
                self.assertIn("the class Session of a script must name its keys", done.stderr)

        done = self.run_main("shop", "note('tea')", "keyspace='shop.sessions'")
        self.assertEqual(done.stdout, "['tea']\n", done.stderr)
        done = self.run_main("audit", "note('checked')", "keyspace='Session'")
        self.assertEqual(done.stdout, "['salary', 'checked']\n", done.stderr)
