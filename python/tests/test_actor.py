"""How messages find their methods, and what methods can do."""

import unittest

from fake import FakeNode, reply, stream
from mobula._process.pack import Extension
from mobula._process.wire import CREDIT, DOWN, ENDED, FAILED, FORGET, MESSAGE, MONITOR, REPLY, STOP

REFERENCE = 2


def reference(number):
    return Extension(REFERENCE, number.to_bytes(4, "little"))


def number(extension):
    return int.from_bytes(extension.data, "little")


class Methods(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = FakeNode()
        cls.addClassCleanup(cls.node.__exit__)
        cls.node.begin("Forms")

    def test_fields_are_arguments(self):
        for message, answer in (
            ({"Reset": reply(7)}, "reset"),
            ({"Add": [2, reply(7)]}, 2),
            ({"Add": [[2, 3], reply(7)]}, [2, 3]),
            ({"Add": {"n": 2, "reply": reply(7)}}, 2),
            ({"Add": [None, reply(7)]}, None),
            ({"Move": [2, 3, reply(7)]}, [2, 3]),
            ({"Move": {"y": 3, "to": reply(7), "x": 2}}, [2, 3]),
            ({"Paint": [{"a": 1}, reply(7)]}, {"x": {"a": 1}, "color": "blue"}),
            ({"Paint": {"x": 2, "color": "red", "reply": reply(7)}}, {"x": 2, "color": "red"}),
            ({"paint": {"x": 2, "reply": reply(7)}}, {"x": 2, "color": "blue"}),
            ({"Nothing": reply(7)}, None),
        ):
            with self.subTest(message):
                self.node.cast(message)
                self.assertEqual(self.node.answers(1), [(REPLY, 7, answer)])

    def test_what_cannot_run_is_refused(self):
        for variant, fields, why in (
            ("Vanish", [], "Forms has no method for Vanish"),
            ("_private", [], "Forms has no method for _private"),
            ("Checkpoint", [], "Forms has no method for Checkpoint"),
            ("Move", [1], "`move` takes x, y, and not 1 arguments"),
            ("Move", [1, 2, 3], "`move` takes x, y, and not 3 arguments"),
            ("Reset", [1], "`reset` takes nothing, and not 1 arguments"),
        ):
            with self.subTest(variant):
                self.assertEqual(self.node.call(variant, *fields), {"Rejected": {"Incompatible": why}})
        self.node.cast({"Move": {"x": 1, "z": 2, "reply": reply(7)}})
        why = "`move` takes x, y, and not x, z"
        self.assertEqual(self.node.answers(1), [(FAILED, 7, {"Rejected": {"Incompatible": why}})])

    def test_a_message_that_waited_too_long_does_not_run(self):
        late = self.node.wire.frame(MESSAGE, 1 << 32, {"Add": [1, reply(2)]})
        hold = self.node.wire.frame(MESSAGE, 0, {"Sleep": [0.05, reply(1)]})
        self.node.wire.socket.sendall(hold + late)
        self.assertEqual(self.node.answers(2), [(REPLY, 1, None), (FAILED, 2, {"Rejected": "Expired"})])

    def test_a_refusal_is_an_answer(self):
        self.assertEqual(self.node.call("Withdraw", 3), {"Ok": 7})
        self.assertEqual(self.node.call("Withdraw", 13), {"Err": {"Short": 3}})

    def test_several_calls_in_a_message_are_answered_each(self):
        self.node.cast({"Several": [reply(1), reply(2)]})
        self.assertEqual(self.node.answers(2), [(REPLY, 1, 0), (REPLY, 2, 1)])
        self.node.cast({"Forget": {"replies": [reply(3)]}})
        self.assertEqual(self.node.answers(1), [(FAILED, 3, {"Unknown": "Dropped"})])

    def test_calls_that_wait_are_handled_together(self):
        calls = [self.node.wire.frame(MESSAGE, 0, {"Double": [n, reply(n)]}) for n in range(7)]
        self.node.wire.socket.sendall(b"".join(calls))
        self.assertEqual(self.node.answers(7), [(REPLY, n, 2 * n) for n in range(7)])

    def test_credit_comes_back_for_every_message(self):
        with FakeNode() as node:
            node.begin("Forms")
            casts = [{"Add": 1}, {"Vanish": 1}, {"Double": 1}, {"Double": 2}, "Reset"]
            node.wire.socket.sendall(b"".join(node.wire.frame(MESSAGE, 0, cast) for cast in casts))
            credit = 0
            while credit < len(casts):
                credit += node.next(CREDIT)[1]
            self.assertEqual(credit, len(casts))


class Coroutines(unittest.TestCase):
    """PY-1."""

    def setUp(self):
        self.node = FakeNode()
        self.addCleanup(self.node.__exit__)
        self.node.begin("Busy")

    def test_messages_begin_in_their_order(self):
        casts = [{"First" if n % 3 else "Then": n} for n in range(30)]
        self.node.wire.socket.sendall(b"".join(self.node.wire.frame(MESSAGE, 0, cast) for cast in casts))
        self.assertEqual(self.node.call("Order"), list(range(30)))

    def test_a_coroutine_ends_when_its_caller_has_gone(self):
        self.node.cast({"Wait": reply(1)})
        self.assertEqual(self.node.call("Order"), [])
        self.node.send(FORGET, 1)
        self.assertEqual(self.node.answers(1), [(FAILED, 1, {"Unknown": "Dropped"})])
        self.assertEqual(self.node.call("Order"), ["cancelled"])

    def test_a_call_that_was_given_up_does_not_begin(self):
        frames = (FORGET, 1), (MESSAGE, 0, {"Wait": reply(2)}), (FORGET, 2)
        frames = [(MESSAGE, 0, {"Then": 1}), (MESSAGE, 0, {"Wait": reply(1)}), *frames]
        self.node.wire.socket.sendall(b"".join(self.node.wire.frame(*frame) for frame in frames))
        self.assertEqual([answer[:2] for answer in self.node.answers(2)], [(FAILED, 1), (FAILED, 2)])
        self.assertEqual(self.node.call("Order"), [1])

    def test_a_generator_is_a_stream(self):
        self.node.cast({"Numbers": [2, stream(11, 12, 13)]})
        (_, call, first), second, end = self.node.answers(3)
        self.assertEqual((call, first["Item"][0], first["Item"][1].type), (11, 0, 1))
        self.assertEqual((second, end), ((REPLY, 12, {"Item": [1, None]}), (REPLY, 13, "End")))
        self.node.cast({"Letters": ["a", stream(14, 15)]})
        self.assertEqual([answer[1:] for answer in self.node.answers(2)][1], (15, "End"))

    def test_a_stream_waits_for_room_and_ends_with_a_refusal(self):
        self.node.cast({"Numbers": [3, stream(11, 12)]})
        ((_, _, first),) = self.node.answers(1)
        # The last right is for the end: nothing comes before there are more.
        self.assertEqual(self.node.call("Order"), [])
        self.node.send(REPLY, number(first["Item"][1]), [reply(call) for call in (13, 14)])
        calls = [(call, value) for _, call, value in self.node.answers(3)]
        self.assertEqual([call for call, _ in calls], [12, 13, 14])
        self.assertEqual(calls[-1][1], {"Failed": "three is too many"})

    def test_a_stream_ends_when_its_caller_has_gone(self):
        for gone in ("forgotten", "refused"):
            with self.subTest(gone):
                self.node.cast({"Numbers": [9, stream(11, 12)]})
                ((_, _, first),) = self.node.answers(1)
                more = number(first["Item"][1])
                if gone == "forgotten":
                    self.node.send(FORGET, 12)
                    self.assertEqual(self.node.next(FORGET), (FORGET, more, None))
                else:
                    self.node.send(FAILED, more, {"Unknown": "Dropped"})
                self.assertEqual(self.node.answers(1), [(FAILED, 12, {"Unknown": "Dropped"})])
                self.assertEqual(self.node.call("Order").pop(), "closed")

    def test_others_are_handled_while_an_answer_is_awaited(self):
        self.node.cast({"Ask": [reference(3), 5, reply(1)]})
        _, to, message = self.node.next(MESSAGE)
        self.assertEqual((to & 0xFFFF_FFFF, to >> 32, message["Get"][0]), (3, 5000, 5))
        self.assertEqual(self.node.call("Order"), [])
        self.node.send(REPLY, number(message["Get"][1]), {"Ok": 6})
        self.assertEqual(self.node.answers(1), [(REPLY, 1, 6)])

    def test_a_stop_waits_for_coroutines_and_cuts_streams(self):
        self.node.cast({"Numbers": [9, stream(11, 12)]})
        self.node.cast({"Ask": [reference(3), 5, reply(1)]})
        self.node.answers(1)
        _, _, message = self.node.next(MESSAGE)
        self.node.send(STOP, 0, "Shutdown")
        self.node.next(FORGET)
        self.assertEqual(self.node.answers(1), [(FAILED, 12, {"Unknown": "Dropped"})])
        self.node.send(REPLY, number(message["Get"][1]), 6)
        self.assertEqual(self.node.answers(1), [(REPLY, 1, 6)])
        self.assertEqual(self.node.next(ENDED), (ENDED, 0, "Shutdown"))


class Others(unittest.TestCase):
    """Calls to actors that this one was given."""

    def setUp(self):
        self.node = FakeNode()
        self.addCleanup(self.node.__exit__)
        self.node.begin("Caller")

    def asked(self):
        """The number of the call that the process makes next."""
        return number(self.node.next(MESSAGE)[2]["Get"])

    def test_messages_have_the_forms_of_the_page(self):
        self.node.cast({"Tell": reference(3)})
        casts = [self.node.next(MESSAGE) for _ in range(3)]
        self.assertEqual([cast[1:] for cast in casts[:2]], [(3, "Reset"), (3, {"Add": 2})])
        self.assertEqual(casts[2][2]["Paint"]["color"].data, reference(3).data)

    def test_several_calls_can_be_under_way(self):
        self.node.cast({"Ask": [reference(3), reply(1)]})
        messages = [self.node.next(MESSAGE)[2] for _ in range(3)]
        self.assertEqual(messages[1]["Ask"][:2], ["what", 1])
        calls = [messages[0]["Get"], messages[1]["Ask"][2], messages[2]["Ask"]["it"]]
        for i, call in reversed(list(enumerate(calls))):
            self.node.send(REPLY, number(call), i)
        self.assertEqual(self.node.answers(1), [(REPLY, 1, [0, 1, 2])])

    def test_a_call_can_fail(self):
        for error in ({"Rejected": "Full"}, {"Unknown": {"Undecodable": "x"}}):
            self.node.cast({"AskWithin": [reference(3), 60, reply(1)]})
            self.node.send(FAILED, self.asked(), error)
            self.assertEqual(self.node.answers(1), [(REPLY, 1, list(*error.items()))])

    def test_a_call_ends_with_its_time(self):
        self.node.cast({"AskWithin": [reference(3), 0.01, reply(1)]})
        call = self.asked()
        self.assertEqual(self.node.next(FORGET), (FORGET, call, None))
        self.assertEqual(self.node.answers(1), [(REPLY, 1, ["Unknown", "Deadline"])])

    def test_a_refusal_is_raised(self):
        self.node.cast({"Refused": [reference(3), reply(1)]})
        self.node.send(REPLY, self.asked(), {"Err": "no"})
        self.assertEqual(self.node.answers(1), [(REPLY, 1, "no")])

    def test_messages_wait_while_an_answer_is_waited_for(self):
        self.node.cast({"Refused": [reference(3), reply(1)]})
        call = self.asked()
        self.node.cast({"Refused": [reference(4), reply(2)]})
        self.node.send(REPLY, call, {"Err": "first"})
        self.assertEqual(self.node.answers(1), [(REPLY, 1, "first")])
        self.node.send(REPLY, self.asked(), {"Err": "second"})
        self.assertEqual(self.node.answers(1), [(REPLY, 2, "second")])

    def test_a_right_to_answer_can_be_handed_on(self):
        self.node.cast({"HandOn": {"other": reference(3), "reply": reply(1)}})
        _, _, message = self.node.next(MESSAGE)
        self.node.send(REPLY, number(message["Answer"]), 9)
        self.assertEqual(self.node.answers(1), [(REPLY, 1, 9)])

    def test_the_end_of_an_actor_can_be_awaited(self):
        self.node.cast({"Watch": [reference(3), reply(1)]})
        self.assertEqual(self.node.next(MONITOR), (MONITOR, 3, None))
        self.node.send(DOWN, 3, {"exit": "Killed", "restarting": True})
        self.assertEqual(self.node.answers(1), [(REPLY, 1, {"exit": "Killed", "restarting": True})])


class Devices(unittest.TestCase):
    def test_an_actor_knows_its_device_from_the_beginning(self):
        share = {"number": 3, "kind": "Cuda", "ordinal": 0, "vram_bytes": 7}
        for device, known in (
            (share, ["cuda:0", "Cuda", 0, 7]),
            ({**share, "kind": "Cpu", "new": 1}, ["cpu", "Cpu", 0, 7]),
            (None, None),
        ):
            with self.subTest(device), FakeNode() as node:
                node.begin("Owner", device=device)
                self.assertEqual(node.call("Get"), known)

    def test_an_actor_may_have_a_message_of_that_name(self):
        with FakeNode() as node:
            node.begin("Elder", device=None)
            self.assertEqual(node.call("Device"), "its own")


if __name__ == "__main__":
    unittest.main()
