"""The saved states of Python actors, as each release writes them."""

import unittest

from mobula._actors import state

PICKLE = bytes.fromhex("80059518000000000000007d94288c056c696d6974944b058c0475736564944b02752e")
NO_REFERENCES = bytes(4)
#: Release 0.5.0 writes this for every actor, and 0.6.0 for one that is not declared.
PLAIN = PICKLE + NO_REFERENCES
WITH_CHECKSUMS = PICKLE + b'{"limit": 2226203566}\x15\0\0\0\0mobula arguments' + NO_REFERENCES


class Quota:
    pass


class States(unittest.TestCase):
    def test_both_forms_are_restored(self):
        for saved, checksums in [(PLAIN, {}), (WITH_CHECKSUMS, {"limit": 2226203566})]:
            quota = Quota()
            state.restore(quota, saved)
            self.assertEqual(vars(quota), {"limit": 5, "used": 2})
            self.assertEqual(state.notes_in(saved), checksums)
