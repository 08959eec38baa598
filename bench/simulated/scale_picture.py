"""The curves of `bench scale`: throughput over the number of nodes, with a panel for each kind of call."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import NullLocator

from bench.simulated.scale import BASE_NODES, Peak

TITLES: Final = {
    "single": "Puts and gets",
    "transaction": "Transactions on two keys",
    "tagged": "Transactions in a hash tag",
    "scan": "Scans of 20 rows",
}
COLOURS: Final = {"leader": "tab:blue", "leaderless": "tab:orange", "multileader": "tab:green"}
LINES: Final = {"founded": "-", "grown": "--"}
RATIOS: Final = (0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 50)


def draw(peaks: Sequence[Peak], file: Path) -> None:
    calls = list(dict.fromkeys(peak.call for peak in peaks))
    figure = Figure(figsize=(max(7.0, 3.4 * len(calls)), 4.2), layout="constrained")
    panels = figure.subplots(ncols=len(calls), sharey=True, squeeze=False)[0]
    for axes, call in zip(panels, calls, strict=True):
        _draw_panel(axes, [peak for peak in peaks if peak.call == call])
        axes.set_title(TITLES[call])

    ratios = [peak.ratio for peak in peaks]
    panels[0].set_yticks(RATIOS, [f"{ratio:g}×" for ratio in RATIOS])
    panels[0].set(ylabel="throughput ÷ that of 3 nodes", ylim=(min(ratios) / 1.4, max(ratios) * 1.8))

    legend = [Line2D([], [], color=colour, label=mode) for mode, colour in COLOURS.items()]
    legend += [Line2D([], [], color="black", linestyle=line, label=history) for history, line in LINES.items()]
    legend.append(Line2D([], [], color="grey", linestyle=":", label="proportional"))
    figure.legend(handles=legend, loc="outside lower center", ncols=len(legend), frameon=False)
    figure.suptitle("A model: simulated nodes with one core each", fontsize="medium")
    figure.savefig(file, dpi=100)


def _draw_panel(axes: Axes, peaks: Sequence[Peak]) -> None:
    for mode, colour in COLOURS.items():
        for history, line in LINES.items():
            curve = [peak for peak in peaks if (peak.mode, peak.history) == (mode, history)]
            nodes = [peak.nodes for peak in curve]
            axes.plot(nodes, [peak.ratio for peak in curve], line, color=colour, marker="o", markersize=3.5)

    sizes = sorted({peak.nodes for peak in peaks})
    axes.plot(sizes, [nodes / BASE_NODES for nodes in sizes], ":", color="grey")
    axes.set(xscale="log", yscale="log", xlabel="nodes")
    axes.set_xticks(sizes, [str(nodes) for nodes in sizes])
    axes.xaxis.set_minor_locator(NullLocator())
    axes.yaxis.set_minor_locator(NullLocator())
    axes.grid(alpha=0.25)
