"""Watches replacements while a rule is broken, so that a patch that no longer fits the code proves nothing."""

import inspect
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import wraps
from typing import Any, Final

MISFIT_ERRORS: Final = (TypeError, AttributeError, NameError)
"""What a patch raises after the code that it uses was changed."""


@dataclass(slots=True)
class Usage:
    """What happened to the replacements of one rule."""

    called: dict[str, bool] = field(default_factory=dict)
    """By the name of a replaced function. Reads of a replaced constant or class cannot be observed."""
    has_constants: bool = False
    misfit: str = ""
    """An error that a replacement itself raised, even if the product then handled it."""

    @property
    def problem(self) -> str:
        """Why the run shows nothing about the rule; empty if the rule was really broken."""
        if self.misfit:
            return f"the patch is out of date: {self.misfit}"
        if not self.has_constants and not any(self.called.values()):
            return f"the patch was never called: {', '.join(self.called)}"
        return ""

    def watch(self, name: str, replacement: Any) -> Any:
        """Return an equivalent of the replacement that records its calls and errors."""
        if isinstance(replacement, property):
            return replacement.getter(self.watch(name, replacement.fget))
        if isinstance(replacement, staticmethod | classmethod):
            return type(replacement)(self.watch(name, replacement.__func__))
        if inspect.isfunction(replacement):
            return self._watch_function(name, replacement)
        self.has_constants = True
        return replacement

    def _watch_function(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        self.called[name] = False

        def call(*args: Any, **kwargs: Any) -> Any:
            self.called[name] = True
            try:
                return function(*args, **kwargs)
            except MISFIT_ERRORS as error:
                self._record(error, function)
                raise

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            try:
                return await call(*args, **kwargs)
            except MISFIT_ERRORS as error:
                self._record(error, function)
                raise

        return wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)

    def _record(self, error: Exception, function: Callable[..., Any]) -> None:
        innermost = traceback.extract_tb(error.__traceback__)[-1]
        if innermost.filename in (__file__, function.__code__.co_filename):
            self.misfit = f"{type(error).__name__}: {error}"
