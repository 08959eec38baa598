"""The page "Errors", from the error classes and the remedies that the command line prints."""

from collections.abc import Iterator

from kvstore.cli.error_messages import remedy_for
from kvstore.core.errors import BY_CODE, KvError
from tests.conventions.reference.markdown import inline

INTRODUCTION = """\
Look an error up here by its name, which is the same in Python (`kvstore.errors`), in the `code` of an HTTP error and in
the output of `kvstore -v`. All errors derive from `KvError`.

After a failed write, first check whether it **may have happened** (`error.maybe_applied`). If so,
[look up its outcome](../guides/python.md#errors-and-retries) before you send it again. If an error is **retryable**
(`error.retryable`), the same request can succeed later."""


def blocks() -> Iterator[str]:
    yield "# Errors"
    yield INTRODUCTION
    for name, kind in sorted(BY_CODE.items()):
        if kind.__module__ == KvError.__module__:
            yield f"## {name}"
            yield inline(kind.__doc__)
            yield "\n".join(f"- {fact}" for fact in _facts(kind))


def _facts(kind: type[KvError]) -> Iterator[str]:
    if remedy := remedy_for(kind()):
        yield f"Remedy on the command line: {inline(remedy)}"
    happened = "no" if kind.definite else "**yes**"
    yield f"May have happened: {happened}. Retryable: {'yes' if kind.retryable else 'no'}."
    bases = " and ".join(f"`{base.__name__}`" for base in kind.__bases__)
    yield f"Derives from {bases}. Exit status: {kind.exit_code}."
