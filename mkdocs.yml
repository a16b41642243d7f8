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
      - Writing tasks: tasks.md
      - states.md
      - failures.md
      - results.md
      - cancellation.md
      - middleware.md
      - periodic-tasks.md
      - workflows.md
      - steps.md
      - changing-workflows.md
      - rate-limits.md
      - batch-tasks.md
      - priorities.md
      - ordering.md
      - duplicates.md
      - types.md
      - compute.md
      - testing.md
  - Workers:
      - Running workers: workers.md
      - queues.md
      - logging.md
      - dashboard.md
      - troubleshooting.md
  - Frameworks:
      - transactions.md
      - django.md
      - django-tasks.md
      - fastapi.md
      - flask.md
      - asyncio.md
      - notebooks.md
      - celery.md
      - celery-migration.md
      - celery-own-api.md
      - other-programs.md
      - examples.md
  - Production:
      - guarantees.md
      - deployment.md
      - systems.md
      - checking-deployments.md
      - monitoring.md
      - retention.md
      - sqlite.md
      - postgresql.md
      - rabbitmq.md
      - rabbitmq-differences.md
      - rabbitmq-without-sql.md
      - rabbitmq-clusters.md
      - redis.md
      - security.md
      - upgrade.md
      - performance.md
  - C++:
      - cpp-tasks.md
      - cpp-workers.md
      - cpp-types.md
      - cpp-sending.md
      - cpp-building.md
      - cmake.md
  - Reference:
      - python-api.md
      - cpp-api.md
      - cli.md
      - json-output.md
      - configuration.md
      - errors.md
      - workflow-reference.md
      - rabbitmq-faults.md
      - limits.md
      - glossary.md
