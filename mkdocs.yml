# The manual: `make docs` builds it into build/site. tests/system/project/test_docs.py runs the code of every page.
site_name: Leveret
site_description: Distributed task execution for Python and C++
docs_dir: docs
site_dir: build/site
strict: true
theme:
  name: material
  font: false # nothing from other hosts
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: material/weather-night, name: Dark }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: material/weather-sunny, name: Light }
  features: [navigation.footer, content.code.copy, search.suggest]
plugins:
  - search
  - mkdocstrings: # python-api.md, from the source: nothing needs to be compiled
      handlers:
        python:
          paths: [python]
          options:
            filters: public # what `__all__` lists, and no name with an underscore
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_bases: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            docstring_section_style: list
hooks: [scripts/cpp_reference.py] # cpp-api.md
markdown_extensions:
  - admonition
  - tables
  - toc: { permalink: true }
  - pymdownx.highlight
  - pymdownx.superfences
exclude_docs: adr/
validation:
  links: { anchors: warn, absolute_links: warn }

nav:
  - Leveret: index.md
  - Tutorial: tutorial.md
  - How to:
      - Write tasks: tasks.md
      - Handle failures: failures.md
      - Why does my job not run?: not-running.md
      - Do something around each job: around-jobs.md
      - Periodic tasks: periodic-tasks.md
      - Get results: results.md
      - Cancel jobs and show progress: cancel.md
      - Keep jobs in order: order.md
      - Prevent duplicate jobs: duplicates.md
      - Run urgent jobs first: priorities.md
      - Run workers: workers.md
      - Write tasks in C++: cpp-handlers.md
      - Leveret in a CMake project: cmake.md
      - Test: testing.md
      - Deploy: deployment.md
      - Monitor: monitoring.md
      - Run SQLite: sqlite.md
      - Run RabbitMQ: operations.md
      - See and control jobs in a browser: dashboard.md
      - Secure: security.md
      - Upgrade: upgrade.md
      - Move from Celery: coming-from-celery.md
      - Examples: examples.md
  - Reference:
      - python-api.md
      - cpp-api.md
      - Command line: cli.md
      - Configuration: configuration.md
      - Types: types.md
      - Errors and dead reasons: errors.md
      - Limits: limits.md
  - Background:
      - Guarantees: guarantees.md
      - Performance: performance.md
      - Benchmark tables: benchmarks.md
