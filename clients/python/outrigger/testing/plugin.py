"""The pytest plugin, which pytest loads when the package is installed."""

from collections.abc import Generator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from outrigger import OutriggerError
from outrigger.testing import Runtime

RUN_FILE = "dapr.yaml"

_RUNTIME = pytest.StashKey[Runtime]()


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "outrigger(run_file=, stubs=, real=, env=): options of the fixture `runtime`"
    )


@pytest.fixture
def runtime(request: pytest.FixtureRequest) -> Iterator[Runtime]:
    """A new test runtime with the apps of the project's `dapr.yaml`.

    `@pytest.mark.outrigger(...)` takes the options of `Runtime.start`. Its `run_file` is relative
    to pytest's root folder, and `None` means no app.
    """
    root = request.config.rootpath
    options: dict[str, Any] = {"run_file": _nearest_run_file(request.path, root)}
    for marker in reversed(list(request.node.iter_markers("outrigger"))):
        if marker.args:
            raise TypeError("the marker outrigger takes only keyword arguments")
        options |= marker.kwargs
    run_file = options.pop("run_file")
    with Runtime.start(run_file and root / run_file, **options) as started:
        request.node.stash[_RUNTIME] = started
        yield started


def _nearest_run_file(test: Path, root: Path) -> Path | None:
    candidates = (folder / RUN_FILE for folder in test.parents if folder.is_relative_to(root))
    return next(filter(Path.is_file, candidates), None)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Iterator[None]:
    """Checks the faults as a part of the test, which a teardown would leave marked as passed."""
    started = item.stash.get(_RUNTIME, None)
    try:
        yield
    except BaseException:
        if started:
            # A test that ended early need not hear of the faults that it did not reach.
            with suppress(OutriggerError):
                started.clear_faults()
        raise
    if started:
        started.check_faults()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and _RUNTIME in item.stash:
        report.sections.append(("Output of the test runtime", item.stash[_RUNTIME].output))
    return report
