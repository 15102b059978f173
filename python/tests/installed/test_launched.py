"""Scripts and jobs share a cluster of `mobula run -- mobula node`."""

import json
import tempfile
import textwrap
from pathlib import Path

import pyarrow.parquet

from support import REPOSITORY, Launched, TestCase, eventually, post, wheel

COUNTER = """
    import sys, mobula

    @mobula.actor
    class Counter:
        n = 0
        def add(self): self.n += 1; return self.n

    if sys.argv[1] == "own":
        counter = Counter.options(name=sys.argv[2]).remote()
    print(mobula.get(mobula.lookup(sys.argv[2]).add.remote()), flush=True)
    sys.stdin.read()
"""


class SharedCluster(TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.cluster = Launched(Path(folder.name), cls.addClassCleanup)

    def script(self, *args, **options):
        script = self.cluster.start("python", *args, **options)
        self.addCleanup(script.communicate)
        self.addCleanup(script.kill)
        return script

    def counter(self, *args, **options):
        return self.script("-c", textwrap.dedent(COUNTER), *args, **options)

    def test_one_short_script_runs_a_task_a_pipeline_and_a_service_that_the_dashboard_shows(self):
        example = REPOSITORY / "examples/tour/app.py"
        self.assertLessEqual(len(example.read_text().splitlines()), 25)
        script = self.script("-u", example)
        squares, report, url = (script.stdout.readline().strip() for _ in range(3))
        self.assertEqual((squares, report.split(", ")[0]), ("[0, 1, 4, 9]", "1,000 rows"))
        written = pyarrow.parquet.read_table(self.cluster.folder / "doubled")
        self.assertEqual(sorted(written["twice"].to_pylist()), list(range(0, 2000, 2)))
        self.assertEqual(post(f"{url}/score", text="hello"), 5)
        self.assertIn("joined the cluster", script.stderr.readline())
        for page, text in [("tasks", "square"), ("tasks", "finished: 1,000 rows"), ("services", "Scorer")]:
            self.assertIn(text, self.cluster.page(page))
        self.assertIn("pool of", self.cluster.page("entry?name=doubled"))
        self.assertIn("ready", self.cluster.run("mobula", "why", "Scorer")[0])
        self.assertNotIn("does not answer", self.cluster.page("overview"))

    def test_a_script_takes_the_rows_of_stages_that_run_on_the_cluster(self):
        source = """
            import os, mobula
            rows = mobula.from_items(range(100_000)).map_rows(lambda row: {**row, "node": os.getppid()})
            print(next(rows.iter_batches(3, start=2))["item"].tolist(), rows.head(1)["node"][0])
        """
        items, node = self.cluster.python(source)[0].rsplit(" ", 1)
        self.assertEqual(items, "[6, 7, 8]")
        self.assertIn(int(node), [self.cluster.pid(f"node-{n}") for n in (1, 2, 3)])

    def test_tasks_have_the_modules_the_directory_and_the_variables_of_a_script_on_their_machine(self):
        (self.folder / "prices.py").write_text("def vat(): return open('vat.txt').read()")
        (self.folder / "vat.txt").write_text("19")
        source = """
            import os, mobula, prices
            task = mobula.task(lambda: (prices.vat(), os.environ["SHOP"], "MOBULA_KEY" in os.environ))
            print(*{*mobula.get([task.options(labels=f"node=node-{n}").remote() for n in (1, 2, 3)])})
        """
        state = str(self.cluster.folder / ".mobula")
        output, _ = self.cluster.python(source, cwd=self.folder, MOBULA_STATE=state, SHOP="north")
        self.assertEqual(output, "('19', 'north', False)\n")

    def test_a_script_in_a_subfolder_is_told_once_of_the_cluster_that_it_misses(self):
        (below := self.cluster.folder / "scripts/daily").mkdir(parents=True)
        source = "from mobula._runtime.finding import print_whether_cluster as ask; ask(); ask()"
        output, errors = self.cluster.python(source, cwd=below)
        self.assertEqual(output, "False\nFalse\n")
        self.assertEqual(errors.count(f"MOBULA_STATE={self.cluster.folder.resolve()}/.mobula"), 1)

    def test_a_capacity_or_local_gives_a_private_node(self):
        for arguments in ("cpus=1", "'local'"):
            source = f"import mobula; mobula.init({arguments}); print(len(mobula.status()['nodes']))"
            self.assertEqual(self.cluster.python(source), ("1\n", ""))

    def test_a_failure_leads_from_the_overview_to_its_traceback_after_its_script_has_ended(self):
        source = """
            import mobula
            @mobula.task
            def divide(n):
                print("dividing by", n)
                return 1 / n
            mobula.get(divide.remote(0))
        """
        self.cluster.python(source, status=1)
        problems = json.loads(self.cluster.page("overview"))["sections"][0]["details"]
        (link,) = [it["link"] for it in problems if "divide: ZeroDivisionError" in it["text"]]
        for text in (
            self.cluster.page("{}?{}={}".format(*link)),
            self.cluster.run("mobula", "why", "divide")[0],
        ):
            self.assertIn("line 6, in divide", text)
            self.assertIn("dividing by 0", text)

    def test_scripts_see_the_named_actors_of_each_other(self):
        owner = self.counter("own", "visits")
        self.assertEqual(owner.stdout.readline(), "1\n")
        others = [self.counter("use", "visits") for _ in range(3)]
        self.assertEqual(sorted(other.stdout.readline() for other in others), ["2\n", "3\n", "4\n"])

    def test_an_invitation_admits_several_programs_until_it_is_revoked(self):
        invitation = self.cluster.run("mobula", "invite", "--keys=2")[0]
        elsewhere = {"cwd": self.folder, "MOBULA_INVITATION": invitation}
        self.assertEqual(self.cluster.run("mobula", "status", **elsewhere)[0].count("node=node-"), 3)
        owner = self.counter("own", "guests", **elsewhere)
        self.assertEqual(owner.stdout.readline(), "1\n")
        other = self.counter("use", "guests", **elsewhere)
        self.assertEqual(other.stdout.readline(), "2\n")
        source = f"import mobula; mobula.init({invitation!r})"
        self.assertIn("use all 2 keys", self.cluster.python(source, cwd=self.folder, status=1)[1])
        other.kill()
        with self.cluster.start("mobula", "revoke", "--invitation", "-") as revoke:
            self.assertEqual((revoke.communicate(invitation)[1], revoke.returncode), ("", 0))
        self.cluster.run("mobula", "revoke", "--invitation", invitation)

        def is_refused():
            with self.cluster.start("mobula", "status", **elsewhere) as status:
                return "use all" not in status.communicate()[1] and status.returncode == 1

        eventually(is_refused)

    def test_killing_a_key_without_the_right_to_end_is_refused(self):
        source = """
            import mobula
            @mobula.actor(keyspace="carts")
            class Cart:
                pass
            mobula.kill(Cart.keyed("anna"), restart=True)
        """
        rights = ["--may=start,message,watch,locate,find,members,objects", "--kinds=code"]
        invitation = self.cluster.run("mobula", "invite", *rights)[0]
        _, errors = self.cluster.python(source, cwd=self.folder, MOBULA_INVITATION=invitation, status=1)
        self.assertIn("lacks the right `end`", errors)

    def test_the_workers_of_an_invited_node_do_not_inherit_its_invitation(self):
        source = """
            import os, mobula
            mobula.init(cpus=1, resources={"own": 1}, listen="127.0.0.1:0")
            variable = mobula.task(lambda name: os.environ.get(name), resources={"own": 1})
            print(mobula.get([variable.remote("MOBULA_INVITATION"), variable.remote("COLOUR")]))
        """
        invitation = self.cluster.run("mobula", "invite")[0]
        output, _ = self.cluster.python(source, cwd=self.folder, MOBULA_INVITATION=invitation, COLOUR="red")
        self.assertEqual(output, "[None, 'red']\n")

    def test_a_job_and_its_tasks_have_the_locked_packages_the_folder_and_the_variables(self):
        wheel(self.cluster.folder, "3.0")
        (self.folder / "pyproject.toml").write_text(
            "[project]\nname = 'app'\nversion = '1'\nrequires-python = '>=3.10'\ndependencies = ['greeting']"
        )
        (self.folder / "config.yaml").write_text("rate: 1")
        (self.folder / "train.py").write_text(
            "import os, greeting, mobula\n"
            "def facts(): return greeting.__version__, open('config.yaml').read(), os.environ['MODE']\n"
            "tasks = [mobula.task(facts, labels=f'node=node-{n}').remote() for n in (1, 2, 3)]\n"
            "print(*{facts(), *mobula.get(tasks)})\n"
        )
        self.cluster.run("uv", "lock", "--no-index", cwd=self.folder)
        submit = ["mobula", "submit", f"--lock={self.folder}/uv.lock", f"--folder={self.folder}"]
        output, _ = self.cluster.run(*submit, "--env=MODE=fast", "--", "python", "train.py")
        self.assertEqual(output, "('3.0', 'rate: 1', 'fast')\n")

    def test_a_pipeline_in_a_job_continues_its_output_and_lost_files_are_named(self):
        project = self.folder / "project"
        project.mkdir()
        (project / "n.csv").write_text("n\n1\n2\n")
        (project / "app.py").write_text(
            "import sys, mobula\nprint(mobula.read_csv('n.csv').map(lambda t: t).write_parquet(sys.argv[1]))"
        )
        submit = ["mobula", "submit", f"--folder={project}", "--", "python", "app.py"]
        kept, written = self.folder / "kept", []
        for _ in range(2):
            self.assertNotIn("is removed", self.cluster.run(*submit, str(kept))[1])
            written.append((kept / "part-000000.parquet").stat().st_mtime_ns)
        self.assertEqual(written[0], written[1])
        self.assertIn("finished", self.cluster.run("mobula", "why", "kept/")[0])
        self.assertIn("3 files that it wrote, such as lost/", self.cluster.run(*submit, "lost")[1])

    def test_a_script_that_has_ended_is_neither_a_failure_nor_a_node(self):
        source = """
            import mobula
            mobula.get(mobula.task(print, env=mobula.Env(variables={"A": "b"})).remote())
        """
        self.cluster.python(source)
        self.cluster.run("mobula", "submit", "--", "python", "-c", textwrap.dedent(source))
        self.assertNotRegex(self.cluster.run("mobula", "top")[0], "(Job|Variant) .* killed")
        self.assertNotIn("gone", self.cluster.run("mobula", "status")[0])
        self.assertIn("alive", self.cluster.run("mobula", "why", "node-2")[0])

    def test_a_job_whose_packages_cannot_be_installed_says_why(self):
        submit = ["mobula", "submit", "--package=no-such-package", "--retries=1000", "--", "python"]
        self.assertIn("no-such-package", self.cluster.run(*submit, status=1)[1])


class WithManyKinds(TestCase):
    def test_a_thousand_kinds_run_and_flows_finds_their_journal_while_the_launcher_runs(self):
        (self.folder / "jobs.py").write_text(
            "import mobula\n"
            "async def job(flow: mobula.Flow) -> str: return flow.id\n"
            "kinds = [mobula.workflow(f'job{number}/1')(job) for number in range(1000)]\n"
        )
        flags = "--cpus=1", "--journal", "jobs.db", "--app=jobs.py"
        cluster = Launched(self.folder, self.addCleanup, *flags, nodes=1)
        printed, _ = cluster.python("import jobs; print(jobs.kinds[-1].start('last').result())")
        self.assertEqual(printed, "last\n")
        self.assertIn("job999/1", cluster.run("mobula", "flows", "show", "last")[0])
        cluster.stop()
        self.assertIn("name the journal", cluster.run("mobula", "flows", status=1)[1])
        self.assertIn("using a private node", cluster.python("import mobula; mobula.init()")[1])
