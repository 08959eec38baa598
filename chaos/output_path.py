"""The type of the options that name a file to write."""

import os
from pathlib import Path
from typing import Any

import click


class OutputPath(click.Path):
    """A path that can be written. It is checked before a run, whose results would otherwise be lost at its end."""

    def __init__(self, *, dir_okay: bool = False, path_type: type[Path] | None = None) -> None:
        super().__init__(dir_okay=dir_okay, readable=False, writable=True, path_type=path_type)

    def convert(self, value: str | os.PathLike[str], param: click.Parameter | None, ctx: click.Context | None) -> Any:
        folder = Path(value).parent
        if not os.path.isdir(folder):
            self.fail(f"there is no folder {str(folder)!r}; create it first", param, ctx)
        if not os.path.exists(value) and not os.access(folder, os.W_OK | os.X_OK):
            self.fail(f"the folder {str(folder)!r} is not writable", param, ctx)
        return super().convert(value, param, ctx)
