"""moto on the port that the argument names, with one request to DynamoDB at a time.

moto checks conditions without a lock, and rolls a transaction back by restoring a copy of the table.
"""

import sys
import threading
from collections.abc import Iterable
from wsgiref.types import StartResponse, WSGIEnvironment

from moto.server import DomainDispatcherApplication, create_backend_app
from werkzeug.serving import run_simple

services = DomainDispatcherApplication(create_backend_app)
dynamodb = threading.Lock()


def serve(request: WSGIEnvironment, respond: StartResponse) -> Iterable[bytes]:
    if request.get("HTTP_X_AMZ_TARGET", "").startswith("DynamoDB"):
        with dynamodb:
            return services(request, respond)
    return services(request, respond)


run_simple("127.0.0.1", int(sys.argv[1]), serve, threaded=True)
