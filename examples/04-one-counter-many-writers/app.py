"""Eight threads add to one counter with optimistic concurrency; no addition is lost."""

from concurrent.futures import ThreadPoolExecutor

from outrigger import Client

state = Client().state


def add_one(_: int) -> int:
    return state.update("counter", lambda value: (value or 0) + 1, int)


with ThreadPoolExecutor(8) as threads:
    list(threads.map(add_one, range(200)))
print("counter:", state.get("counter"))
