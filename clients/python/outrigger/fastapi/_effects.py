"""Takes back what an attempt that did not commit has asked FastAPI to do."""

from fastapi import BackgroundTasks, Request, Response
from starlette.datastructures import UploadFile


class Effects:
    """The background tasks, status, headers, cookies and read positions of uploads of one request.

    They are reset in place, since a handler can also reach them through its dependencies.
    """

    def __init__(self, request: Request, background: BackgroundTasks, response: Response) -> None:
        self._background = background
        self._response = response
        self._tasks = list(background.tasks)
        self._headers = list(response.raw_headers)
        self._status = response.status_code
        # `request.form()` would consume a body that FastAPI has not parsed.
        fields = request._form.multi_items() if request._form else []
        files = [value.file for _, value in fields if isinstance(value, UploadFile)]
        self._positions = [(file, file.tell()) for file in files if not file.closed]

    def discard(self) -> None:
        """Returns to the state before the first attempt."""
        self._background.tasks[:] = self._tasks
        self._response.raw_headers[:] = self._headers
        self._response.status_code = self._status
        for file, position in self._positions:
            if not file.closed:
                file.seek(position)


async def effects_of_request(
    request: Request, background: BackgroundTasks, response: Response
) -> Effects:
    """A dependency. It is async so that FastAPI needs no thread for it."""
    return Effects(request, background, response)
