"""Training: checkpoints, reports, what workers can use, and how their processes start and end."""

import atexit
import io
import math
import multiprocessing
import os
import signal
import subprocess
import sys
import textwrap
import threading
from contextlib import closing, redirect_stderr, redirect_stdout
from unittest import mock
from urllib.request import Request, urlopen

import mobula
import skips
from mobula._runtime.options import Options
from mobula._sweeps.storage import Storage
from mobula._sweeps.trials import Record
from mobula.train import CheckpointError, Report, Result, _gpus, load, placing, run
from mobula.train._ranks import seats
from mobula.train._storage import Saver
from mobula.train.result import Checkpoint

from support import PATIENCE_S, TestCase, WithNode, crash_once, eventually, get, has_ended


def count(me, end):
    """Returns the step and the state with which it has started."""
    for step in range(me.first_step, end):
        me.report(step, state={"step": step}, loss=1 / (1 + step))
    return me.first_step, me.restored


class Output(WithNode):
    def test_a_line_has_the_rank_and_the_process_that_has_printed_it(self):
        with redirect_stdout(io.StringIO()) as printed:
            [pid] = run(lambda me: print("hello") or os.getpid()).values
            eventually(lambda: "hello" in printed.getvalue())
        self.assertEqual(printed.getvalue(), f"[rank 0 pid={pid}] hello\n")


class Checkpoints(WithNode):
    def names(self):
        return sorted(os.listdir(self.folder))

    def count_to(self, end, **options):
        return run(count, args=[end], checkpoints=self.folder, **options)

    def test_a_run_continues_with_the_state_and_the_reports_of_an_earlier_one(self):
        self.count_to(3)
        result = self.count_to(5, keep=1)
        self.assertEqual(result.values, [(3, {"step": 2})])
        self.assertEqual([report.step for report in result.reports], [0, 1, 2, 3, 4])
        self.assertEqual(self.names(), ["step-000000004.zip"])
        self.assertEqual(
            (load(self.folder).state(), load(self.folder).reports), ({"step": 4}, result.reports)
        )

    def test_format_1_stays_readable(self):
        stored = load(os.path.join(os.path.dirname(__file__), "../fixtures/checkpoint-1"))
        self.assertEqual(stored.state(), {"weights": [0.5, 1.5]})
        self.assertEqual(stored.reports, [Report(0, 7, {"loss": 0.25})])

    def test_shards_keep_their_order(self):
        run(lambda me: me.report(0, shard=bytes([me.rank]) * 100_000), workers=2, checkpoints=self.folder)
        self.assertEqual(load(self.folder).state(), [b"\0" * 100_000, b"\1" * 100_000])

    def test_a_damaged_checkpoint_is_skipped_but_a_run_never_starts_over_by_itself(self):
        self.count_to(1)
        self.count_to(2)
        older, newer = (self.folder / name for name in self.names())
        newer.write_bytes(newer.read_bytes().replace(b"step", b"stop"))
        self.assertEqual(load(self.folder).state(), {"step": 0})
        older.write_bytes(older.read_bytes()[:-30])
        self.assertRaisesRegex(CheckpointError, "all checkpoints .* are damaged", self.count_to, 3)

    def test_a_checkpoint_that_cannot_be_written_ends_the_run_and_leaves_the_previous_one(self):
        self.count_to(1)
        with self.assertRaisesRegex(CheckpointError, "disk is full") as caught:
            with mock.patch("zipfile.ZipFile.writestr", side_effect=OSError("the disk is full")):
                self.count_to(10**9)
        self.assertEqual(caught.exception.training_result.failures, [])
        self.assertEqual([name for name in self.names() if "step" in name], ["step-000000000.zip"])

    def test_places_that_cannot_work_are_refused_before_training(self):
        self.assertRaisesRegex(CheckpointError, "has no checkpoint", load, self.folder)
        self.assertRaisesRegex(ValueError, "a folder, or", run, print, checkpoints="gs://bucket")
        self.assertRaisesRegex(CheckpointError, "cannot write to", run, print, checkpoints=__file__)
        with self.assertRaisesRegex(CheckpointError, "another run writes to"):
            self.count_to(1, on_report=lambda _: self.count_to(1))

    def assert_only_overlapping_writers_are_reported(self, place):
        def writer():
            storage = Storage(place)
            storage.claim()
            self.addCleanup(storage.close)
            return lambda: storage.write(Record(0, {}))

        with redirect_stderr(io.StringIO()) as notes:
            writer()()
            first = writer()
            first()
            self.assertEqual(notes.getvalue(), "")
            for write in [first, writer()] * 2:
                write()
        self.assertEqual(notes.getvalue().count("another run also writes to"), 2)

    def test_runs_that_overlap_in_a_folder_without_locks_are_told(self):
        with mock.patch("fcntl.flock", side_effect=OSError("no locks")):
            self.assert_only_overlapping_writers_are_reported(self.folder)
            saver = Saver(self.folder, 1)
            saver.resume()
            Storage(self.folder).claim()
            result = Result()
            result.checkpoint = Checkpoint(0, b"")
            with redirect_stderr(io.StringIO()) as notes, closing(saver):
                saver.save(result)
        self.assertIn("another run also writes to", notes.getvalue())

    @skips.unless_installed("moto", "flask_cors")
    def test_a_run_continues_from_s3(self):
        program = """if True:
            import sys
            from moto.server import ThreadedMotoServer
            server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
            server.start()
            print(server.get_host_and_port()[1], flush=True)
            sys.stdin.read()
        """
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        keys = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
        with mock.patch.dict(os.environ, keys, AWS_EC2_METADATA_DISABLED="true"):
            with subprocess.Popen([sys.executable, "-c", program], **pipes) as server:
                endpoint = f"http://127.0.0.1:{int(server.stdout.readline())}"
                os.environ.update(AWS_ENDPOINT_URL_S3=endpoint)
                urlopen(Request(f"{endpoint}/models", method="PUT")).close()
                run(count, args=[3], checkpoints="s3://models/run")
                result = run(count, args=[4], checkpoints="s3://models/run/", keep=1)
                self.assertEqual(result.values, [(3, {"step": 2})])
                with urlopen(f"{endpoint}/models") as listing:
                    self.assertEqual(listing.read().count(b".zip</Key>"), 1)
                self.assert_only_overlapping_writers_are_reported("s3://models/sweep")
                self.assertRaisesRegex(
                    CheckpointError, "s3://absent", run, print, checkpoints="s3://absent/x"
                )


class Driver(TestCase):
    def test_a_run_continues_after_its_driver_is_killed(self):
        source = """
            import os, threading, mobula

            def train(me):
                if me.restored is None:
                    me.report(7, state=os.getpid())
                    threading.Event().wait()
                me.report(me.first_step, loss=0.25)

            mobula.train.run(train, checkpoints="saved", progress=True)
        """
        with subprocess.Popen([sys.executable, "-c", textwrap.dedent(source)], cwd=self.folder) as driver:
            try:
                eventually((self.folder / "saved/step-000000007.zip").exists)
            finally:
                driver.kill()
        worker = load(self.folder / "saved").state()
        eventually(lambda: has_ended(worker))
        self.assertRegex(
            self.run_program(source).stderr, "after step 7, .*\n.* step 8 of rank 0: loss 0.25\n"
        )


class Reports(WithNode):
    def test_a_failed_run_has_its_state_and_its_reports(self):
        with self.assertRaises(ZeroDivisionError) as caught:
            run(lambda me: (count(me, 600), me.report(600, loss=0), 1 / 0), restarts=1)
        result = caught.exception.training_result
        self.assertEqual((result.state(), len(result.reports), len(result.failures)), ({"step": 599}, 601, 1))

    def test_reports_arrive_while_the_function_runs_and_can_end_the_run(self):
        def train(me):
            me.report(0, state="early", loss=0.5)
            threading.Event().wait()

        def stop(report):
            raise LookupError(report.metrics)

        with self.assertRaisesRegex(LookupError, "'loss': 0.5") as caught:
            run(train, on_report=stop)
        result = caught.exception.training_result
        self.assertEqual((result.state(), result.failures), ("early", []))

    def test_the_best_report_has_a_number(self):
        result = Result()
        losses = [math.nan, None, 10, "9", math.inf, math.nan]
        result.reports = [Report(0, step, {"loss": it, "lost": math.nan}) for step, it in enumerate(losses)]
        self.assertEqual((result.best("loss").step, result.best("loss", maximize=True).step), (3, 4))
        self.assertRaises(KeyError, result.best, "lost")


class Forked(WithNode):
    """Workers without a GPU, which are forks of their agent."""

    gpus = 0

    def train(self, function, *args, **options):
        return run(function, args=args, gpus=self.gpus, **{"restarts": 0, **options})

    def test_workers_use_actors_references_and_tasks(self):
        def train(me, log, nested):
            get(log.append.remote(me.rank))
            get(mobula.lookup("log").append.remote(mobula.put(bytes(5_000_000))))
            return len(get(get(nested)[0])), get(mobula.task(abs, cpus=0).remote(-3))

        log = mobula.actor(list, name="log").remote()
        self.addCleanup(mobula.kill, log)
        result = self.train(train, log, mobula.put([mobula.put(bytes(100_000))]), workers=2)
        self.assertEqual(result.values, [(100_000, 3)] * 2)
        entries = [it if isinstance(it, int) else len(it) for it in get(log.copy.remote())]
        self.assertEqual(sorted(entries), [0, 1, 5_000_000, 5_000_000])

    def test_a_worker_ends_after_its_threads_and_exit_hooks(self):
        def train(me, folder):
            def save():
                threading.main_thread().join()
                me.report(0, state="saved in the background")

            threading.Thread(target=save).start()
            atexit.register((folder / "hook").touch)
            sys.log = open(folder / "log", "w")
            sys.log.write("buffered")

        self.assertEqual(self.train(train, self.folder).state(), "saved in the background")
        self.assertEqual(
            ((self.folder / "hook").exists(), (self.folder / "log").read_text()), (True, "buffered")
        )

    def test_a_spawned_process_gets_the_classes_and_globals_of_the_script(self):
        class Row:
            def __init__(self, number):
                self.number = number

        def train():
            with multiprocessing.get_context("spawn").Pool(1, lambda: setattr(Row, "factor", 2)) as pool:
                return [row.number for row in pool.map(lambda row: Row(row.number * Row.factor), [Row(21)])]

        self.assertEqual(self.train(train).values, [[42]])

    def test_a_module_that_reads_the_rank_when_it_is_imported_gets_that_of_its_worker(self):
        (self.folder / "imported.py").write_text("import os\nAT = os.getenv('RANK')\ndef rank(): return AT")
        with mock.patch("sys.path", [str(self.folder), *sys.path]), mock.patch.dict(sys.modules):
            from imported import rank

            self.assertEqual(self.train(rank, workers=2).values, ["0", "1"])

    def test_the_workers_of_a_host_see_the_gpus_of_the_gang_and_no_others(self):
        def train(me, gpus):
            visible = os.environ["CUDA_VISIBLE_DEVICES"].split(",")
            own = [int(visible[me.rank])] if gpus else []
            local = os.environ["LOCAL_RANK"], os.environ["LOCAL_WORLD_SIZE"]
            return local, sorted(visible), me.device, own == mobula.gpus()

        visible, devices = (["0", "1"], ["cuda:0", "cuda:1"]) if self.gpus else ([""], ["cpu", "cpu"])
        expected = [((str(rank), "2"), visible, devices[rank], True) for rank in range(2)]
        self.assertEqual(self.train(train, self.gpus, workers=2).values, expected)


class Spawned(Forked):
    """Workers with a GPU, which are new interpreters."""

    gpus = 1


class Workers(WithNode):
    def test_arguments_that_do_not_fit_are_refused_at_once(self):
        self.assertRaisesRegex(TypeError, r"function\(me, \*args\).*'end'", run, count)
        self.assertRaisesRegex(TypeError, "too many", run, lambda: None, args=[1])

    def test_they_have_the_variables_of_torchrun(self):
        names = "ROLE_RANK ROLE_WORLD_SIZE ROLE_NAME TORCHELASTIC_MAX_RESTARTS".split()
        values = run(lambda: [os.environ[name] for name in names], workers=2, restarts=4).values
        self.assertEqual(values, [["0", "2", "default", "4"], ["1", "2", "default", "4"]])

    def test_they_gather_values_and_learn_of_one_that_will_never_come(self):
        def train(me):
            return me.gather(me.rank), me.gather(-me.rank)

        self.assertEqual(run(train, workers=2).values, [([0, 1], [0, -1])] * 2)
        with self.assertRaisesRegex(mobula.MobulaError, "rank 1 waits for rank 0, whose function"):
            run(lambda me: me.rank and me.gather(), workers=2, restarts=0)

    @skips.unless_installed("pyarrow")
    def test_each_reads_its_shard_of_a_pipeline(self):
        def train(me, rows):
            batches = rows.shard(me.rank, me.size).iter_batches(2, format="arrow")
            return [number for batch in batches for number in batch["n"].to_pylist()]

        rows = mobula.from_items(range(6)).map_rows(lambda row: {"n": 10 * row["item"]})
        first, second = run(train, args=[rows], workers=2, restarts=0).values
        self.assertEqual((len(first), sorted(first + second)), (3, [0, 10, 20, 30, 40, 50]))

    def test_what_a_killed_worker_had_is_released(self):
        def train(me):
            if me.restarts:
                eventually(lambda: has_ended(me.restored))
                return
            helper = mobula.actor(type("Helper", (), {"pid": lambda _: os.getpid()})).remote()
            me.report(0, state=get(helper.pid.remote()))
            os.kill(os.getpid(), signal.SIGKILL)

        self.assertEqual(len(run(train, restarts=1).failures), 1)

    def test_after_a_failure_workers_get_sigterm_and_can_still_report(self):
        def train(me, ready):
            if me.restarts:
                return me.restored, (ready.parent / "hook").exists()
            if me.rank == 0:
                signal.signal(signal.SIGTERM, lambda *_: sys.exit(me.report(0, state="last")))
                ready.touch()
                threading.Event().wait(PATIENCE_S)
            eventually(ready.exists)
            atexit.register((ready.parent / "hook").touch)
            raise ValueError("the cause")

        with mock.patch("mobula.train._attempt.GRACE_S", PATIENCE_S):
            result = run(train, args=[self.folder / "ready"], workers=2)
        self.assertEqual((result.values, str(*result.failures)), ([("last", True)] * 2, "the cause"))

    def test_a_child_that_ignores_sigterm_is_killed_before_the_next_attempt(self):
        def train(me):
            if me.restarts:
                return has_ended(me.restored)
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            me.report(0, state=subprocess.Popen(["sleep", "600"]).pid)
            os._exit(3)

        with mock.patch("mobula.train._attempt.GRACE_S", 0.1):
            result = run(train)
        self.assertEqual(result.values, [True])
        self.assertRegex(str(*result.failures), "exit status 3")


class Seats(TestCase):
    def seats(self, *members):
        found = seats([placing.Member(None, host, 0, host, gpus.split()) for host, gpus in members], {})
        names = "GROUP_RANK", "LOCAL_RANK", "LOCAL_WORLD_SIZE", "CUDA_VISIBLE_DEVICES"
        return [" ".join([*(it.variables[name] for name in names), *it.devices]) for it in found]

    def test_the_local_rank_is_the_number_of_a_workers_first_gpu(self):
        self.assertEqual(
            self.seats(("z", "4 5"), ("z", "2 3"), ("a", "4 5")),
            ["0 0 2 4,2,5,3 cuda:0 cuda:2", "0 1 2 4,2,5,3 cuda:1 cuda:3", "1 0 1 4,5 cuda:0 cuda:1"],
        )

    def test_workers_that_share_a_gpu_or_have_mig_instances_are_hosts_of_their_own(self):
        self.assertEqual(self.seats(("a", "3"), ("a", "3")), ["0 0 1 3 cuda:0", "1 0 1 3 cuda:0"])
        self.assertEqual(
            self.seats(("a", "MIG-1"), ("a", "MIG-2")), ["0 0 1 MIG-1 cuda:0", "1 0 1 MIG-2 cuda:0"]
        )


class Cuda:
    """What `torch.cuda` says about memory: a peak for each visible device, once CUDA has started."""

    def __init__(self, *used):
        self.used = used

    def is_initialized(self):
        return bool(self.used)

    def device_count(self):
        return len(os.environ["CUDA_VISIBLE_DEVICES"].split(","))

    def max_memory_reserved(self, device):
        if self.is_initialized() and not 0 <= device < self.device_count():
            raise RuntimeError("Invalid device argument")
        return 2 << 20 if f"cuda:{device}" in self.used else 0


class Gpus(WithNode):
    def test_isolated_workers_each_have_their_own_gpu_as_the_first(self):
        def train(me):
            local = [os.environ[name] for name in ("LOCAL_RANK", "LOCAL_WORLD_SIZE", "GROUP_RANK")]
            return me.devices, local, os.environ["CUDA_VISIBLE_DEVICES"]

        devices, local, visible = zip(*run(train, workers=2, gpus=1, isolate_gpus=True).values)
        self.assertEqual((devices, local), ((["cuda:0"],) * 2, (["0", "1", "0"], ["0", "1", "1"])))
        self.assertEqual(sorted(visible), ["0", "1"])
        self.assertRaisesRegex(ValueError, "also pass `gpus`", run, train, isolate_gpus=True)

    def test_a_worker_that_has_used_the_gpu_of_another_is_warned_even_if_it_fails(self):
        def train(me):
            sys.modules["torch.cuda"] = Cuda("cuda:0")
            if me.rank:
                raise MemoryError

        with redirect_stderr(io.StringIO()) as printed, redirect_stdout(printed):
            self.assertRaises(MemoryError, run, train, workers=2, gpus=1, restarts=0)
            eventually(lambda: "another worker's GPU" in printed.getvalue())
        [line] = [it for it in printed.getvalue().splitlines() if "another worker's GPU" in it]
        self.assertRegex(line, r"rank 1 .* has cuda:1, .*\(cuda:0\).*me\.device.*isolate_gpus=True")


@mock.patch.dict(os.environ, CUDA_VISIBLE_DEVICES="4,2,5,3")
class GpuWatch(TestCase):
    OWN = ("cuda:1", "cuda:3")

    def test_the_warning_comes_once_while_the_function_still_runs(self):
        with mock.patch.dict(sys.modules, {"torch.cuda": Cuda("cuda:1", "cuda:2")}):
            with (
                redirect_stderr(io.StringIO()) as printed,
                mock.patch.object(_gpus, "WATCH_INTERVAL_S", 0.01),
            ):
                with _gpus.watching(self.OWN):
                    eventually(printed.getvalue)
        self.assertEqual(printed.getvalue().count("another worker's GPU (cuda:2)"), 1)

    def test_there_is_no_warning_for_its_own_gpus_or_where_pytorch_cannot_tell(self):
        for cuda in Cuda(*self.OWN), Cuda(), None, object():
            with (
                mock.patch.dict(sys.modules, {"torch.cuda": cuda}),
                redirect_stderr(io.StringIO()) as printed,
            ):
                with _gpus.watching(self.OWN):
                    pass
            self.assertEqual(printed.getvalue(), "")


class Placement(WithNode):
    def tearDown(self):
        eventually(lambda: not mobula.reservations())

    def test_a_worker_can_have_several_gpus_which_also_limit_the_size(self):
        result = run(lambda me: (me.device, os.environ["CUDA_VISIBLE_DEVICES"]), workers=(1, 2), gpus=2)
        self.assertEqual(result.values, [("cuda:0", "0,1")])
        self.assertRaisesRegex(mobula.UnschedulableError, "1 of 2", run, print, workers=2, gpus=2)

    def test_shares_are_rounded_down_as_on_the_node(self):
        offer = mobula.status()["nodes"][0]["cpus"]
        self.assertEqual(run(lambda me: me.size, workers=(1, 3), cpus=offer / 3).values, [3] * 3)

    def test_a_gang_takes_what_others_leave(self):
        occupant = mobula.actor(list, cpus=1).remote()
        self.addCleanup(mobula.kill, occupant)
        get(occupant.copy.remote())
        self.assertEqual(run(lambda me: me.size, workers=(1, 8), cpus=0.5).values, [2, 2])

    def test_the_gangs_of_a_sweep_get_the_cores_of_their_trials_and_a_killed_trial_frees_its_room(self):
        def objective(params):
            gang = run(lambda me: me.report(0) or me.size, workers=2, on_report=lambda _: crash_once(marker))
            return sum(gang.values)

        marker = self.folder / "crashed"
        trials = mobula.sweep(objective, {}, trials=2).trials
        self.assertEqual([(it.values, it.error) for it in trials], [([4], None)] * 2)

    def test_only_in_a_task_does_a_gang_wait_without_a_limit_for_room_that_is_in_use(self):
        def place(pool):
            # The size of the nodes is looked at once the time is up.
            def fit(options, most):
                pool.release()
                return most

            with mock.patch.multiple(placing, PATIENCE_S=0, PLACE_TIMEOUT_S=0, fit=fit):
                placing.place(Options(cpus=1), 2, 2).release()

        with mobula.reserve([{"cpus": 1}]) as pool:
            eventually(lambda: all(pool.nodes()))
            self.assertRaisesRegex(mobula.UnschedulableError, "no room for 2 workers", place, pool)
            get(mobula.task(place).remote(pool))

    def test_a_gang_within_a_reservation_leaves_it_to_its_owner(self):
        with mobula.reserve([{"cpus": 1}] * 2) as pool:
            self.assertEqual(run(lambda me: me.size, workers=(1, 8), within=pool).values, [2, 2])
            self.assertTrue(all(pool.nodes()))
            self.assertRaisesRegex(ValueError, "each of 3 workers", run, print, workers=3, within=pool)
