"""What a node offers beyond the usual: more objects than its store holds, and unusual GPUs."""

import os
import shutil
import subprocess
from unittest import mock

import mobula
import numpy

from support import TestCase, eventually, get

# NVML of a host with one GPU, as far as a node asks it.
DRIVER = r"""
#include <string.h>
int nvmlInit_v2(void) { return 0; }
int nvmlShutdown(void) { return 0; }
int nvmlSystemGetCudaDriverVersion(int *it) { *it = 13000; return 0; }
int nvmlSystemGetCudaDriverVersion_v2(int *it) { *it = 13000; return 0; }
int nvmlDeviceGetCount_v2(unsigned *it) { *it = 1; return 0; }
int nvmlDeviceGetHandleByIndex_v2(unsigned at, long *it) { *it = 1; return 0; }
int nvmlDeviceGetPciInfo_v3(long gpu, unsigned *it) { memset(it, 0, 68); return 0; }
int nvmlDeviceGetCudaComputeCapability(long gpu, int *major, int *minor) {
    *major = GENERATION;
    return *minor = 0;
}
int nvmlDeviceGetMemoryInfo_v2(long gpu, unsigned long *it) { it[1] = it[3] = 1UL << 34; return MEMORY; }
int nvmlDeviceGetName(long gpu, char *it, unsigned room) { return !strcpy(it, "GPU"); }
int nvmlDeviceGetUUID(long gpu, char *it, unsigned room) { return !strcpy(it, "GPU-01"); }
"""
NOT_SUPPORTED = 3


@mobula.task
def part(n, mebibytes):
    return numpy.full(mebibytes << 20, n, numpy.uint8)


@mobula.task
def ends(*parts):
    return [(int(it[0]), int(it[-1])) for it in parts]


class Capacity(TestCase):
    def test_results_that_together_exceed_the_store_can_be_read(self):
        mobula.init(cpus=1, store_memory="16MiB", spill=self.folder)
        self.addCleanup(mobula.shutdown)
        for sizes in [2] * 20, [7, 13, 13]:
            refs = [part.remote(n, size) for n, size in enumerate(sizes)]
            expected = [(n, n) for n in range(len(sizes))]
            self.assertEqual(get(ends.remote(*refs)), expected)
            parts = get(refs)
            self.assertEqual(ends(*parts), expected)
            # There is still room for new ones.
            self.assertEqual(get(ends.remote(part.remote(9, 13))), [(9, 9)])
            del refs, parts
        eventually(lambda: mobula.status()["store"]["disk_bytes"] == 0)

    def test_gpus_with_unified_memory_and_old_ones_are_offered(self):
        if shutil.which("cc") is None:
            self.skipTest("needs a C compiler (apt-get install gcc)")
        for generation, status in (12, NOT_SUPPORTED), (6, 0):
            flags = ["-shared", "-fPIC", f"-DGENERATION={generation}", f"-DMEMORY={status}", "-xc", "-"]
            library = self.folder / "libnvidia-ml.so.1"
            subprocess.run(["cc", *flags, "-o", library], input=DRIVER, text=True, check=True)
            with mock.patch.dict(os.environ, LD_LIBRARY_PATH=str(self.folder)):
                os.environ.pop("CUDA_VISIBLE_DEVICES", None)
                mobula.init("local")
            try:
                self.assertEqual(get(mobula.task(mobula.gpus, gpus=1).remote()), [0])
            finally:
                mobula.shutdown()
