"""Takes back what an attempt that did not commit has asked FastAPI to do."""

from fastapi import BackgroundTasks, Response


class Effects:
    """The background tasks, status, headers and cookies of one request.

    They are reset in place, since a handler can also reach them through its dependencies.
    """

    def __init__(self, background: BackgroundTasks, response: Response) -> None:
        self._background = background
        self._response = response
        self._tasks = list(background.tasks)
        self._headers = list(response.raw_headers)
        self._status = response.status_code

    def discard(self) -> None:
        """Returns to the state before the first attempt."""
        self._background.tasks[:] = self._tasks
        self._response.raw_headers[:] = self._headers
        self._response.status_code = self._status


async def effects_of_request(background: BackgroundTasks, response: Response) -> Effects:
    """A dependency. It is async so that FastAPI needs no thread for it."""
    return Effects(background, response)
