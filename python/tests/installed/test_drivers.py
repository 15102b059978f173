"""Whole programs, from their start to their end."""

import re

from support import REPOSITORY, TestCase, eventually, has_ended


class Programs(TestCase):
    def test_the_first_example_of_the_manual_runs(self):
        page = (REPOSITORY / "docs/guides/python/tasks.md").read_text(encoding="utf-8")
        done = self.run_program(re.search("```python\n(.*?)```", page, re.S)[1], PATH="")
        self.assertEqual((done.returncode, done.stdout), (0, "[0, 1, 4, 9]\n9\n"), done.stderr)

    def test_workers_run_modules_that_were_edited_before_the_first_task_as_they_were_imported(self):
        (self.folder / "later").mkdir()
        for name in "earlier", "later/__init__", "later/part":
            (self.folder / f"{name}.py").write_text("def version(): return 'imported'")
        done = self.run_program("""
            import earlier, mobula, later.part, pathlib
            modules = earlier, later, later.part
            for module in modules:
                pathlib.Path(module.__file__).write_text("def version(): return 'edited'")
            print(*mobula.get([mobula.task(module.version).remote() for module in modules]))
        """)
        self.assertEqual(done.stdout, "imported imported imported\n", done.stderr)

    def test_an_object_that_only_claims_to_be_a_module_is_no_obstacle(self):
        done = self.run_program("""
            import mobula, sys, types
            sys.modules["library"] = type("Lib", (), {"__slots__": (), "__class__": types.ModuleType})()
            print(mobula.get(mobula.task(abs).remote(-1)))
        """)
        self.assertEqual(done.stdout, "1\n", done.stderr)

    def test_no_process_outlives_a_killed_driver_or_node(self):
        for victim in ("os.getpid()", "pids[0]"):
            done = self.run_program(f"""
                import mobula, os, subprocess
                start = lambda: (os.getppid(), os.getpid(), subprocess.Popen(["sleep", "999"]).pid)
                pids = mobula.get(mobula.task(start).remote())
                busy = mobula.task(sum).remote(range(10**15))
                print(*pids, flush=True)
                os.kill({victim}, 9)
                mobula.get(busy)
            """)
            pids = done.stdout.split()
            self.assertEqual(len(pids), 3, done.stderr)
            eventually(lambda pids=pids: all(map(has_ended, pids)))
        self.assertIn("the node of this program has ended", done.stderr)

    def test_a_task_can_fork_without_noise(self):
        source = """
            import os, mobula

            @mobula.task
            def fork():
                if (pid := os.fork()) == 0:
                    os._exit(7)
                return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

            print(mobula.get(fork.remote()))
        """
        result = self.run_program(source)
        self.assertEqual(result.stdout, "7\n")
        self.assertNotIn("KeyboardInterrupt", result.stderr)

    def test_a_program_can_fork_and_start_over(self):
        done = self.run_program("""
            import mobula, os, sys
            f, old = mobula.task(abs), mobula.put(-1)
            if os.fork() == 0:
                sys.exit()
            os.wait()
            print(mobula.get(f.remote(old)))
            mobula.shutdown()
            print(mobula.get(f.remote(-2)))
            f.remote(old)
        """)
        self.assertEqual(done.stdout, "1\n2\n", done.stderr)
        self.assertIn("from before `mobula.shutdown()`", done.stderr)

    def test_a_node_that_cannot_start_says_why(self):
        program = "import mobula; mobula.init(spill='missing')"
        self.assertIn("MobulaError: cannot spill to missing", self.run_program(program).stderr)
        self.assertIn("cargo install", self.run_program(program, MOBULA_BINARY="missing").stderr)

    def test_what_a_stage_uses_of_mobula_keeps_its_stored_digest(self):
        done = self.run_program("""
            import mobula
            from mobula._runtime.version import version_of
            print(*map(version_of, [mobula.actor, mobula.task(abs), mobula.read_csv("/a.csv")]))
        """)
        # Release 0.6.0 has computed these.
        self.assertEqual(done.stdout.split(), ["4847a057f086", "bd2edda32413", "7e23fa5d081d"], done.stderr)

    def test_the_pickle_of_the_decorator_actor_by_release_0_6_0_opens(self):
        done = self.run_program(r"""
            import pickle
            actor = pickle.loads(b"cimportlib\nimport_module\n(Vmobula._process.actor\ntR.")
            print(type(actor(dict)).__name__)
        """)
        self.assertEqual(done.stdout, "ActorClass\n", done.stderr)

    def test_actors_of_rust_programs_need_no_cloudpickle(self):
        done = self.run_program("""
            import sys
            sys.modules["cloudpickle"] = None
            from mobula import *
            from mobula.process import Actor as Same
            assert Actor is Same
        """)
        self.assertEqual(done.returncode, 0, done.stderr)
