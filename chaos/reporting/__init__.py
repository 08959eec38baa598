"""Reports: show the verdict of a run, its causes, and the effect of each fault.

Everything is computed from a `Recording` by pure functions:

`statistics`       counts, intervals of time, latencies
`leaders`          who led when
`findings`         the findings of checkers in words, and the operations that they name
`violations`       selects one smallest example of each violated check (`examples`, `missing_writes`, `replaced_writes`)
`example_timeline` the operations and faults of an example as rows
`charts`           throughput and latency, below the faults of each node, on one time `axis`
`operation_chart`  the operations around a violation, client by client
`sections`         the parts of the page: the verdict first, then its causes, then everything else
`html`             the self-contained page

`terminal` prints the same facts on a console, and `progress` shows the state of a run that is under way. `formatting`
has the texts that both share; `command` is `kvstore chaos report`. Style and script of the page are in `page.css` and
`page.js`.

Long histories are summed up in intervals: single operations are drawn only around a violation. Names, keys and values
are foreign input. They reach the page only through `markup`, which escapes everything.
"""
