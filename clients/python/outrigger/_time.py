"""Durations, deadlines and pauses."""

import math
import random
import time
from collections.abc import Iterator
from datetime import timedelta

Duration = float | timedelta
"""A `timedelta`, or a number of seconds."""

CONFLICT_RETRIES = 50
FIRST_PAUSE_SECONDS = 0.005
LONGEST_PAUSE_SECONDS = 0.5


def seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def with_unit(duration: Duration) -> str:
    """The runtime reads a number without a unit only if it is whole."""
    return f"{math.ceil(seconds(duration) * 1000)}ms"


def time_left(deadline: float) -> float:
    """The seconds until a time of the monotonic clock. Raises `TimeoutError` if it has passed."""
    left = deadline - time.monotonic()
    if left <= 0:
        raise TimeoutError
    return left


def pauses() -> Iterator[float]:
    """Growing pauses, which are random so that competing writers do not collide again."""
    limit = FIRST_PAUSE_SECONDS
    while True:
        yield random.uniform(0, limit)
        limit = min(2 * limit, LONGEST_PAUSE_SECONDS)
