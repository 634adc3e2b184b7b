"""The fixture `runtime`, as a user's test run sees it."""

import json

import pytest

from outrigger import OutriggerError
from outrigger.testing import Runtime

# Prints more than a pipe holds.
CHATTY_APP = """
import http.server, os
print(("x" * 999 + "\\n") * 200, os.environ["GREETING"].upper())
http.server.HTTPServer(("127.0.0.1", 0), http.server.SimpleHTTPRequestHandler).serve_forever()
"""


def run(pytester: pytest.Pytester, body: str, app: str | None = None) -> pytest.RunResult:
    if app:
        entry = {"appID": "app", "appDirPath": ".", "command": ["python", "-c", app]}
        pytester.makefile(".yaml", dapr=json.dumps({"version": 1, "apps": [entry]}))
    marker = "@pytest.mark.outrigger(env={'GREETING': 'hello'})"
    pytester.makepyfile(f"import pytest\n{marker}\ndef test(runtime): {body}")
    return pytester.runpytest("-p", "outrigger.testing.plugin")


def test_a_fault_that_was_never_injected_fails(pytester: pytest.Pytester) -> None:
    result = run(pytester, "runtime.fault('fail', operation='svae')")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["E *never injected*svae*"])


def test_a_failure_shows_the_output(pytester: pytest.Pytester) -> None:
    result = run(pytester, "runtime.fault('fail'); assert False", CHATTY_APP)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*Output of the test runtime*", "*HELLO*"])


def test_a_failed_start_shows_the_output(pytester: pytest.Pytester) -> None:
    result = run(pytester, "pass", "import missing_module")
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(["E *did not start*", "E *No module named*missing_module*"])


def test_a_missing_binary_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("OUTRIGGER_BIN", raising=False)
    monkeypatch.setenv("PATH", "")
    with pytest.raises(OutriggerError, match="set OUTRIGGER_BIN"), Runtime.start():
        pytest.fail("it has started")


def test_attach_reaches_a_runtime_until_it_stops(monkeypatch: pytest.MonkeyPatch) -> None:
    with Runtime.start(stubs=["bank"]) as runtime:
        runtime.client_as("bank").state.put("key", 1)
        monkeypatch.setenv("DAPR_HTTP_ENDPOINT", runtime.endpoint)
        attached = Runtime.attach()
        assert attached.client.state.get("key") is None
        assert attached.client_as("bank").state.get("key") == 1
        attached.close()
    with pytest.raises(OutriggerError, match="no test runtime"):
        Runtime.attach()


def test_a_wait_has_its_own_timeout() -> None:
    with Runtime.start() as runtime:
        runtime.advance("1d", timeout=90)
        runtime.finish(timeout=90)
        runtime.client.state.put("key", 1)
        with pytest.raises(OutriggerError) as failure:
            runtime.settle(quiet=20, timeout=0.1)
        assert failure.value.code == "ERR_TEST_NOT_SETTLED"
