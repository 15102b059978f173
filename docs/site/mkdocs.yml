# The settings of Zensical. Paths are those of the staged pages, so run `docs/site/build` and not Zensical itself.
site_name: Mobula
site_description: An Erlang-style actor runtime for Rust and Python

theme:
  # Web fonts would be loaded from another host.
  font: false
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: lucide/moon, name: Switch to dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: lucide/sun, name: Switch to light mode }
extra_css: [style.css]

validation:
  invalid_links: true
  invalid_link_anchors: true

markdown_extensions:
  - tables
  - sane_lists
  - pymdownx.superfences
  - pymdownx.highlight:
      # For the indented examples of docstrings.
      default_lang: python
  - toc:
      permalink: true
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          options:
            allow_inspection: false
            docstring_style: null
            # Reads the `#:` comments of attributes.
            extensions: [griffe_sphinx]
            # These methods lack an underscore only because other modules of the package call them.
            filters: ["!^_", "!^(addressed|check_types|give_up|item|settle|waits_for)$"]
            inherited_members: true
            members_order: source
            separate_signature: true
            show_attribute_values: false
            show_overloads: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            signature_crossrefs: true

nav:
  - Start:
      - Contents: index.md
      - What Mobula is: repository/README.md
      - start/python.md
      - start/rust.md
      - start/concepts.md
      - start/choosing.md
      - start/from-ray.md
      - start/from-actors.md
  - Guides:
      - Python:
          - Tasks in Python: guides/python/tasks.md
          - guides/python/actors.md
          - guides/python/notebooks.md
          - guides/python/libraries.md
          - guides/python/training.md
          - guides/python/sweeps.md
          - guides/python/with-rust.md
          - guides/python/inside-rust.md
      - Actors and tasks in Rust:
          - guides/actors/methods.md
          - guides/actors/actors.md
          - guides/actors/supervision.md
          - guides/actors/testing.md
          - guides/actors/simulation.md
          - guides/actors/keyed.md
          - guides/actors/topics.md
          - guides/actors/tasks.md
          - guides/actors/objects.md
          - guides/actors/processes.md
          - guides/actors/extensions.md
      - Resources and GPUs:
          - guides/actors/placement.md
          - guides/actors/devices.md
          - guides/actors/reservations.md
      - Serving:
          - Serving from Python: guides/serving/python.md
          - guides/serving/rust.md
          - guides/serving/llm.md
      - Workflows and entities:
          - guides/durable/python-workflows.md
          - guides/durable/python-values.md
          - guides/durable/replays.md
          - guides/durable/inbox.md
          - guides/durable/python-entities.md
          - Entities and workflows in Rust: guides/durable/rust.md
          - guides/durable/long-workflows.md
          - guides/durable/services.md
          - guides/durable/trees.md
      - Agents:
          - guides/agents/models.md
          - guides/agents/frameworks.md
          - guides/agents/tools.md
          - guides/agents/testing.md
          - guides/agents/langgraph.md
          - guides/agents/mcp.md
      - Data:
          - guides/data/pipelines.md
          - guides/data/reading.md
          - guides/data/combining.md
          - guides/data/text.md
          - guides/data/lakes.md
      - Streams:
          - guides/streams/windows.md
          - guides/streams/python.md
          - Streams in Rust: guides/streams/rust.md
          - guides/streams/time.md
          - guides/streams/repairs.md
          - guides/streams/files.md
          - guides/streams/types.md
          - guides/streams/brokers.md
      - Operating:
          - guides/operating/running.md
          - guides/operating/deployment.md
          - guides/operating/cluster.md
          - guides/operating/dashboard.md
          - guides/operating/workers.md
          - guides/operating/observing.md
          - guides/operating/traces.md
          - guides/operating/declaring.md
          - guides/operating/kubernetes.md
          - guides/operating/autoscaling.md
          - guides/operating/upgrades.md
          - guides/operating/troubleshooting.md
          - guides/operating/large-clusters.md
  - Reference:
      - reference/commands.md
      - Python API:
          - All names: reference/python.md
          - reference/python/tasks.md
          - reference/python/durable.md
          - reference/python/serving.md
          - reference/python/data.md
          - reference/python/streams.md
          - reference/python/training.md
          - reference/python/agents.md
          - reference/python/process.md
      - How each feature behaves:
          - reference/actors.md
          - reference/resources.md
          - reference/python-runtime.md
          - reference/training.md
          - reference/serving.md
          - reference/workflows.md
          - reference/stored-values.md
          - reference/agents.md
          - reference/pipelines.md
          - reference/streams.md
          - reference/connectors.md
          - reference/clouds.md
          - reference/clusters.md
          - reference/observing.md
      - reference/ray.md
      - reference/ray-libraries.md
      - reference/ray-data.md
      - reference/examples.md
      - reference/guarantees.md
      - reference/failures.md
      - reference/defaults.md
      - reference/limitations.md
      - reference/platforms.md
      - guides/operating/building.md
      - benchmarks.md
      - repository/SECURITY.md
      - repository/CHANGELOG.md
  - Internals:
      - repository/ARCHITECTURE.md
      - repository/CONTRIBUTING.md
      - internals/trials.md
      - internals/formats.md
      - internals/succession.md
      - internals/wire.md
      - internals/process-wire.md
      - internals/python-calls.md
      - internals/builds.md
      - internals/site.md
      - internals/releasing.md
