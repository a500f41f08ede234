"""Reads the expiry of elements that were written at feature level 1. In that format, all elements of a key share one
expiry, and there are no key epochs.

Such records keep their bytes until a client writes the key, because replicas compare them by digest.
"""

from quorate.dynamo.versions.record_types import Sibling
from quorate.storage.element_types import Elements
from quorate.values.elements.elements import COUNTER, EXPIRY, elements_of


def shared_expiry(elements: Elements) -> tuple[int, bool]:
    """Return the expiry of `elements` in the old format, and whether a command set it. A negative number in `EXPIRY` is
    an expiry that comes from the bucket's TTL."""
    numbers = [element.value for element in elements_of(elements, EXPIRY) if isinstance(element.value, int)]
    own = [number for number in numbers if number >= 0]
    if own:
        return (max(own) if min(own) else 0), True
    return -min(numbers, default=0), False


def counts_on_permanent_string(siblings: list[Sibling], elements: Elements) -> bool:
    """True if the elements are increments of a string that never expires.

    Quorate's second release gave such increments the bucket's TTL. But they must not expire, or the counter would
    revert to the string's value.
    """
    if not siblings or siblings[-1].expiry_ms:
        return False
    is_counter = elements[0].name == elements[-1].name == COUNTER
    return is_counter and max([element.time for element in elements]) > siblings[-1].time
