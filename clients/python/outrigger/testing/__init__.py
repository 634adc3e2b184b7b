"""Tests of an application, on a throwaway runtime with stubs, faults and a clock that can jump.

With pytest, take the fixture `runtime`. Elsewhere, use `Runtime.start` or `Runtime.attach`.
"""

from outrigger.testing._replay import replay
from outrigger.testing._runtime import Call, Runtime, Stub

__all__ = ["Call", "Runtime", "Stub", "replay"]
