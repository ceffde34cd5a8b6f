site_name: kuiper
site_description: Distributed learning experiments from one YAML file
strict: true
use_directory_urls: false
hooks: [docs/hooks.py]
extra_css: [site.css]
exclude_docs: |
  *.py
  __pycache__/
not_in_nav: |
  /evals/*/

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false  # system fonts: the site loads nothing from other hosts
  features: [navigation.sections, navigation.footer, content.code.copy, search.highlight]

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: {permalink: true, toc_depth: 3}

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            heading_level: 3
            show_root_heading: true
            show_root_full_path: false
            show_source: false
            separate_signature: true
            show_signature_annotations: true
            docstring_section_style: list
            filters: ["!^_", "^__call__$"]
            docstring_options: {returns_multiple_items: false, returns_named_value: false, warnings: false}

nav:
  - Overview: index.md
  - scripts.md
  - tutorial.md
  - Running jobs:
      - cluster.md
      - gpus.md
      - slurm.md
      - simulation.md
      - reliability.md
  - Results:
      - studies.md
      - results.md
      - projects.md
      - python.md
  - Built-in methods:
      - families.md
      - Algorithms and features: features.md
      - robustness.md
      - federated.md
      - recipes.md
      - gossip.md
      - privacy.md
      - communication.md
  - Writing a method:
      - training-step.md
      - server-step.md
      - exchanges.md
      - extending.md
  - Models and data:
      - saving.md
      - pretrained.md
      - data.md
      - files.md
  - migrating.md
  - Reference:
      - spec.md
      - Choices: choices.md
      - Commands: commands.md
      - Python API: api.md
      - record.md
      - failure-options.md
      - speed.md
      - limits.md
  - Project:
      - evals/README.md
      - reproductions.md
      - architecture.md
      - compatibility.md
      - corrections.md
      - CHANGELOG.md
      - CONTRIBUTING.md
