"""What programs do beside being an actor, which ends none."""

import errno
import os
import signal
import socket
import threading
import unittest
from unittest import mock

from fake import PATIENCE_S, FakeNode, reply
from mobula._platform import MFD_NOEXEC_SEAL, create_memory, memory
from mobula._process.node import Node
from mobula._process.segments import INLINE_BYTES_MAX
from mobula._process.wire import HEADER, LOG, REPLY, SEGMENT

LARGE = INLINE_BYTES_MAX + 1


class Programs(unittest.TestCase):
    def begin(self, **variables):
        node = FakeNode("forks.py", **variables)
        self.addCleanup(node.__exit__)
        node.begin("")
        return node

    def test_pools_can_start_their_processes_in_every_way(self):
        node = self.begin()
        for variant in ("Pool", "Executor"):
            for how in ("spawn", "forkserver", "fork"):
                with self.subTest(variant, how=how):
                    self.assertEqual(node.call(variant, how), [1, 4, 9])

    def test_a_fork_ends_alone(self):
        codes = {"raise": 1, "exit": 3, "call": 1, "log": 0, "return": 1, "kill": -signal.SIGKILL}
        for variant in ("Fork", "ForkLater"):
            node = self.begin()
            for deed, code in codes.items():
                with self.subTest(variant, deed=deed):
                    self.assertEqual(node.call(variant, deed), code)
            node.wire.socket.close()
            output = node.output()
            for line in ("ValueError: on purpose", "from a fork", "is none: end it with `os._exit`"):
                self.assertIn(line, output)

    def test_a_fork_may_fail_before_the_actor_is_served(self):
        node = self.begin(FORKS_FIRST="1")
        self.assertEqual(node.call("Alive"), "yes")
        node.wire.socket.close()
        self.assertIn("ValueError: on purpose", node.output())

    def test_a_mistake_in_a_log_call_is_printed(self):
        node = self.begin()
        for arguments in (["%d rows", "many"], ["%s of %s", 1], ["no place", 1]):
            self.assertIsNone(node.call("Log", *arguments))
        node.cast({"LogBytes": [b"caf\xe9.csv", reply(7)]})
        self.assertEqual(node.next(LOG)[2]["message"], r"reads caf\udce9.csv")
        self.assertEqual(node.answers(1), [(REPLY, 7, None)])
        node.wire.socket.close()
        self.assertRegex(node.output(), "TypeError: .*%d .*, not str")


class Memory(unittest.TestCase):
    def test_a_python_without_memfd_create_shares_memory(self):
        with FakeNode("forks.py", WITHOUT_MEMFD="1") as node:
            node.begin("")
            node.cast({"Make": [LARGE, reply(7)]})
            self.assertEqual(node.next(SEGMENT)[:2], (SEGMENT, 0))
            os.close(node.wire.descriptors.popleft())
            self.assertEqual(node.answers(1)[0][2].type, 4)

    def test_shared_memory_can_be_created_where_it_must_not_be_executable(self):
        def strict(flags):
            """As with `vm.memfd_noexec=2`."""
            if not flags & MFD_NOEXEC_SEAL:
                raise PermissionError(errno.EACCES, "executable memory")
            return create_memory(flags & ~MFD_NOEXEC_SEAL)

        def old(flags):
            """As before Linux 6.3."""
            if flags & MFD_NOEXEC_SEAL:
                raise OSError(errno.EINVAL, "unknown flag")
            return create_memory(flags)

        for system in strict, old:
            with self.subTest(system.__name__), mock.patch("mobula._platform.create_memory", system):
                os.close(memory())

    def test_without_shared_memory_payloads_stay_in_their_messages(self):
        near, far = socket.socketpair()
        self.addCleanup(near.close)
        node = Node(far.detach())
        self.addCleanup(node.wire.socket.close)
        node.segments.is_on = True
        with mock.patch("mobula._process.segments.memory", side_effect=OSError("not permitted")):
            node.answer(7, memoryview(bytes(LARGE)))
        self.assertGreater(len(node.wire.unsent[0]), LARGE)


class Signals(unittest.TestCase):
    def test_a_handler_may_log_in_the_middle_of_a_frame(self):
        near, far = socket.socketpair()
        self.addCleanup(near.close)
        near.settimeout(PATIENCE_S)
        node = Node(far.detach())
        received, handled, size = bytearray(), threading.Event(), 4 << 20

        def handle(*_):
            node.tell(LOG, 3, "from a handler")
            handled.set()

        def receive():
            received.extend(near.recv(1))
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            handled.wait(PATIENCE_S)
            while data := near.recv(size):
                received.extend(data)

        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, handle))
        receiver = threading.Thread(target=receive)
        receiver.start()
        node.tell(REPLY, 7, bytes(size))
        node.wire.socket.close()
        receiver.join(PATIENCE_S)
        length, kind, _ = HEADER.unpack_from(received)
        self.assertEqual(kind, REPLY)
        self.assertEqual(HEADER.unpack_from(received, HEADER.size + length)[1], LOG)


if __name__ == "__main__":
    unittest.main()
