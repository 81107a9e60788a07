"""Other forms of a state machine, in which its `apply` reaches the core by another path."""

from aioraft.objects import Counter, Objects


def in_batches(kind):
    class Batches(kind):
        def apply_batch(self, entries):
            for entry in entries:
                try:
                    yield self.apply(entry)
                except ValueError as error:
                    yield error

    return Batches


def beside_objects(kind):
    return lambda: Objects({"hits": Counter()}, kind())
