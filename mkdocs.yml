# The manual as a site with search: `zensical serve` shows it, `zensical build --strict` writes it to site/.
site_name: kvstore
site_description: A replicated key-value store with leader, multi-leader and leaderless replication

theme:
  name: material
  font: false  # the fonts of the system
  features: [navigation.tabs, navigation.footer, content.code.copy, search.highlight]

plugins: [search]

extra_javascript: [source-links.js]

markdown_extensions:
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.superfences

nav:
  - README.md
  - Start:
      - start/why.md
      - start/install.md
      - start/tour.md
      - start/shop.md
      - start/from-redis.md
      - start/from-etcd.md
  - Concepts:
      - concepts/how-it-works.md
      - concepts/partitioning.md
      - concepts/modes.md
      - concepts/leader.md
      - concepts/leaderless.md
      - concepts/multileader.md
      - concepts/failures.md
      - concepts/conflicts.md
      - concepts/crdts.md
      - concepts/consistency.md
      - concepts/anomalies.md
      - concepts/guarantees.md
      - concepts/evidence.md
  - Guides:
      - guides/python.md
      - guides/transactions.md
      - guides/hash-tags.md
      - guides/coordination.md
      - guides/edits.md
      - guides/watch.md
      - guides/queues.md
      - guides/tasks.md
      - guides/documents.md
      - guides/offline.md
      - guides/web-frameworks.md
      - guides/tracing.md
      - guides/command-line.md
      - guides/redis.md
      - guides/http.md
      - guides/grpc.md
      - guides/import.md
      - guides/analytics.md
      - guides/parameters.md
      - guides/testing.md
      - guides/chaos.md
  - Operate:
      - operate/deploy.md
      - operate/containers.md
      - operate/security.md
      - operate/tls.md
      - operate/proxies.md
      - operate/monitor.md
      - operate/console.md
      - operate/capacity.md
      - operate/regions.md
      - operate/resize.md
      - operate/grow.md
      - operate/scale.md
      - operate/copy.md
      - operate/backup.md
      - operate/recover.md
      - operate/upgrade.md
      - operate/troubleshooting.md
  - Reference:
      - reference/python.md
      - reference/commands.md
      - reference/settings.md
      - reference/errors.md
      - reference/metrics.md
      - reference/transactions.md
      - reference/watches.md
      - reference/expiry.md
      - reference/testing.md
      - reference/http.md
      - reference/documents.md
      - reference/import.md
      - reference/redis.md
      - reference/rights.md
      - reference/features.md
      - reference/limits.md
      - reference/data-loss.md
      - reference/benchmarks.md
      - reference/glossary.md
  - Examples:
      - examples/README.md
      - examples/events.md
      - examples/erasure.md
      - examples/lambda_architecture.md
      - examples/parameter_server.md
  - Internals:
      - internals/source-tour.md
      - internals/architecture.md
      - internals/groups.md
      - internals/placement.md
      - internals/moves.md
      - internals/splits.md
      - internals/formats.md
      - internals/planning.md
      - internals/contributing.md
      - internals/testing.md
