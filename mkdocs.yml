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
            extensions: [scripts/python_reference.py]
            filters: public # what `__all__` lists, and no name with an underscore
            docstring_section_style: list
            inherited_members: true
            line_length: 80 # ruff wraps the signatures
            members_order: [__all__, source]
            merge_init_into_class: true
            overloads_only: true
            separate_signature: true
            show_bases: false
            show_if_no_docstring: true # fields whose name says all
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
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
  - index.md
  - tutorial.md
  - comparison.md
  - brokers.md
  - Tasks:
      - Writing tasks: tasks/tasks.md
      - tasks/states.md
      - tasks/failures.md
      - tasks/results.md
      - tasks/cancellation.md
      - tasks/middleware.md
      - tasks/periodic-tasks.md
      - tasks/workflows.md
      - tasks/steps.md
      - tasks/changing-workflows.md
      - tasks/rate-limits.md
      - tasks/batch-tasks.md
      - tasks/priorities.md
      - tasks/ordering.md
      - tasks/duplicates.md
      - tasks/types.md
      - tasks/compute.md
      - tasks/testing.md
  - Workers:
      - Running workers: workers/workers.md
      - workers/queues.md
      - workers/logging.md
      - workers/shared-process.md
      - workers/dashboard.md
      - workers/troubleshooting.md
  - Frameworks:
      - frameworks/transactions.md
      - frameworks/django.md
      - frameworks/django-tasks.md
      - frameworks/fastapi.md
      - frameworks/flask.md
      - frameworks/asyncio.md
      - frameworks/notebooks.md
      - frameworks/celery.md
      - frameworks/celery-migration.md
      - frameworks/celery-own-api.md
      - frameworks/other-programs.md
      - frameworks/examples.md
  - Production:
      - production/guarantees.md
      - production/deployment.md
      - production/systems.md
      - production/checking-deployments.md
      - production/monitoring.md
      - production/retention.md
      - production/sqlite.md
      - production/postgresql.md
      - production/rabbitmq.md
      - production/rabbitmq-differences.md
      - production/rabbitmq-without-sql.md
      - production/rabbitmq-clusters.md
      - production/redis.md
      - production/security.md
      - production/upgrade.md
      - production/performance.md
  - C++:
      - cpp/cpp-tasks.md
      - cpp/cpp-workers.md
      - cpp/cpp-types.md
      - cpp/cpp-sending.md
      - cpp/cpp-building.md
      - cpp/cmake.md
  - Reference:
      - reference/python-api.md
      - reference/cpp-api.md
      - reference/cli.md
      - reference/json-output.md
      - reference/configuration.md
      - reference/errors.md
      - reference/workflow-reference.md
      - reference/rabbitmq-faults.md
      - limits.md
      - reference/older-versions.md
      - reference/glossary.md
