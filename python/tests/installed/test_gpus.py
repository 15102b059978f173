"""What a node offers, and what `mobula check --gpus` finds, with imitations of the driver and of CUDA."""

import os
import shutil
import subprocess
import sys
from unittest import mock

import skips
from mobula._runtime.driver import find_binary

from support import TestCase

# Both libraries of a host with `COUNT` GPUs, as far as a node asks them. 18 is a mismatch of versions.
DRIVER = r"""
#include <stdio.h>
#include <string.h>
int cuInit(int flags) { return 0; }
int cuDeviceGetCount(int *it) { return *it = 0; }
int nvmlInit_v2(void) { return COUNT ? 0 : 18; }
int nvmlShutdown(void) { return 0; }
int nvmlSystemGetCudaDriverVersion_v2(int *it) { *it = 13000; return 0; }
int nvmlDeviceGetCount_v2(int *it) { *it = COUNT; return 0; }
int nvmlDeviceGetHandleByIndex_v2(int number, long *gpu) { *gpu = number + 1; return 0; }
int nvmlDeviceGetPciInfo_v3(long gpu, int *pci) { memset(pci, 0, 68); pci[5] = gpu; return 0; }
int nvmlDeviceGetCudaComputeCapability(long gpu, int *major, int *minor) { *major = 9; return *minor = 0; }
int nvmlDeviceGetMemoryInfo_v2(long gpu, long *it) { it[1] = it[3] = 80L << 30; return it[2] = 0; }
int nvmlDeviceGetName(long gpu, char *it, int size) { return !strcpy(it, "H100"); }
int nvmlDeviceGetUUID(long gpu, char *it, int size) { return !sprintf(it, "GPU-%08ld", gpu - 1); }
"""
# Every process imports this. Tensors stay in main memory, and an index beyond a table poisons the process.
STAND_IN = """
import os, types, torch
errors = []
def visible():
    return os.environ.get("SEEN", os.environ.get("CUDA_VISIBLE_DEVICES", "")).split(",")
def synchronize():
    if errors:
        raise RuntimeError("CUDA error: device-side assert triggered")
def embedding(indices, table):
    errors.extend(indices[indices >= len(table)])
torch.Tensor.cuda = lambda tensor: tensor
torch.nn.functional.embedding = embedding
torch.distributed.is_nccl_available = lambda: False
vars(torch.cuda).update(
    is_initialized=lambda: True,
    synchronize=synchronize,
    device_count=lambda: len(visible()),
    get_device_properties=lambda at: types.SimpleNamespace(uuid=visible()[at].zfill(8)),
)
"""


class WithDriver(TestCase):
    def install_driver(self, count):
        if shutil.which("cc") is None:
            self.skipTest("needs a C compiler (apt-get install gcc)")
        library = self.folder / "libnvidia-ml.so.1"
        build = ["cc", "-shared", "-fPIC", f"-DCOUNT={count}", "-xc", "-", "-o", library]
        subprocess.run(build, input=DRIVER, text=True, check=True)
        (self.folder / "libcuda.so").symlink_to(library)
        patch = mock.patch.dict(os.environ, LD_LIBRARY_PATH=str(self.folder))
        patch.start()
        self.addCleanup(patch.stop)
        os.environ.pop("CUDA_VISIBLE_DEVICES", None)


class Offers(WithDriver):
    def test_a_failing_driver_is_named_by_the_node_and_by_what_needs_a_gpu(self):
        self.install_driver(0)
        done = self.run_program("""
            import mobula
            actor = mobula.actor(type("Model", (), {"ask": lambda self: 1})).options(gpus=1)
            for call in mobula.task(print, gpus=1).remote, lambda: actor.remote().ask.remote():
                try:
                    mobula.get(call())
                except mobula.MobulaError as error:
                    print(error)
        """)
        self.assertRegex(done.stderr, "no GPU is offered.*mismatch")
        self.assertRegex(done.stdout, r"^(.*NVIDIA driver.*mismatch.*\n){2}$")

    def test_a_node_offers_the_first_of_too_many_gpus(self):
        self.install_driver(56)
        done = self.run_program("import mobula; print(mobula.status()['nodes'][0]['gpus'])")
        self.assertEqual(float(done.stdout), 16, done.stderr)
        self.assertIn("only the first 16 GPUs", done.stderr)

    def test_stating_more_gpus_than_are_visible_causes_warnings(self):
        source = "import mobula; mobula.init(gpus=3); mobula.get(mobula.task(mobula.gpus, gpus=3).remote())"
        errors = self.run_program(source, CUDA_VISIBLE_DEVICES="6,7").stderr
        self.assertRegex(errors, "(?s)more GPUs are stated.*sees fewer GPUs than it was granted")
        self.assertEqual(self.run_program(source, CUDA_VISIBLE_DEVICES="5,6,7").stderr, "")


@skips.unless_installed("torch")
class Check(WithDriver):
    def check(self, **variables):
        self.install_driver(2)
        (self.folder / "sitecustomize.py").write_text(STAND_IN)
        path = os.pathsep.join(filter(None, [str(self.folder), os.environ.get("PYTHONPATH")]))
        command = [find_binary(), "check", "--gpus", f"--python={sys.executable}", "--timeout=300"]
        variables = {**os.environ, "PYTHONPATH": path, **variables}
        return subprocess.run(command, env=variables, cwd=self.folder, capture_output=True, text=True)

    def test_a_healthy_machine_passes_each_check(self):
        done = self.check()
        self.assertEqual((done.returncode, done.stdout.count("\nok: ")), (0, 5), done.stdout + done.stderr)

    def test_a_worker_that_sees_another_gpu_fails(self):
        done = self.check(SEEN="0")
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertRegex(done.stdout, "FAILED: .* was granted GPU-00000001 sees 00000000")
