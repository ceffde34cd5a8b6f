# make quickstart   train with 3 Byzantine workers of 10, without and with a robust aggregator, and plot it
# make install      install the development tools too. Both targets pick the build of PyTorch by the NVIDIA driver, and
#                   replace a wrong one; TORCH=cu132, cpu or default overrides that (see scripts/install_torch.py)
# make lint         format, style and types
# make docs         build the manual into site/; any warning is an error
# make test         a fixed set of quick unit, property and integration tests; needs only Python and make
# make test-all     every test target below in full, for a release
# make test-slow    the tests and rows that `make test` leaves out
# make test-combinations  only the generated jobs, in which every choice and every pair of features occurs
# make test-browser open a report in Chromium, and a log in the bunyan viewer; needs chromium and npm
# make test-minimum a few tests in .venv-minimum, which has the oldest libraries that setup.cfg allows (torch stays pinned)
# make test-newest  the wheel in .venv-newest, with the newest libraries, even beyond our bounds (torch stays pinned), and a
#                   check that no extra replaces torch; needs sshd
# make test-docs    the examples of README.md, docs/ and CONTRIBUTING.md, run as pasted, examples/, and evals/gpu in small
# make test-cluster jobs and faults on SSH servers of this machine; needs openssh-server, and root and iproute2 to cut links
# make test-pretrained  pretrained models and Hugging Face datasets; installs their extras, downloads 50 MB, needs sshd
# make test-slurm   jobs on a Slurm cluster of this machine; needs munge, slurmctld, slurmd, slurm-client and root
# make test-cuda    jobs with the CUDA build of torch on two stand-in GPUs, in .venv-cuda; needs gcc, 10 GB of disk and sshd
# make test-gpu     the same tests on this machine's real GPU, except those that need the stand-in; under eight minutes
#                   with 16 cores. After `make install`, it needs no network, SSH or compiler
# make choose-quick choose the tests of `make test` again, at a release
#
# ROTATE=1 restricts a target to the part that CI runs. SELECTION=WORD chooses that part.

# Some libraries have no wheels yet for a newer Python than that of .python-version.
PYTHON ?= $(or $(shell command -v python$$(cat .python-version)),python3)
BIN := .venv/bin
PACKAGE := setup.cfg setup.py pyproject.toml constraints.txt
# Options for pip install, such as --no-compile.
INSTALL_OPTIONS ?=
PIP_INSTALL = pip install -q --disable-pip-version-check $(INSTALL_OPTIONS)
# pip would spend most of its time compiling modules that are never imported. Python compiles the others on first use.
quickstart test: INSTALL_OPTIONS += --no-compile
unexport PYTHONDONTWRITEBYTECODE
# Tests run in so many processes at once: some wait while others compute. Those of `make test` hardly wait.
WORKERS ?= $(if $(filter test,$@),2,3)
CLUSTER_WORKERS ?= 4
# The budget of each target, in the CPU seconds of tests/times.txt. Except for `test`, it applies only with ROTATE=1.
BUDGET_test := 225
BUDGET_test-slow := 900
BUDGET_test-cluster := 260
BUDGET_test-slurm := 130
BUDGET_test-docs := 220
BUDGET_test-pretrained := 50
BUDGET_test-cuda := 330
# The default is the day of the last commit, so a fix on the same day gets the same turn of the rotation.
SELECTION ?= $(or $(shell git log -1 --format=%as 2>/dev/null),0)
ROTATE ?=
PARALLEL = $(BIN)/python -m pytest --dist worksteal
ROTATING = $(PARALLEL) $(if $(ROTATE),--budget $(BUDGET_$@) --selection $(SELECTION))
# Select the tests with the marker $(1), in whichever folder they are, without importing all other test files.
marked = -m $(1) $(sort $(shell grep -rlw --include='test_*.py' 'mark.$(1)' tests))

.PHONY: install quickstart lint docs test test-all test-browser test-minimum test-docs test-slow test-combinations \
  test-long test-newest test-cluster test-slurm test-pretrained test-cuda test-gpu selection choose-quick clean

install: .venv/installed

# Create the environment $(1), with pip options $(2). torch comes first: another package could pull in a different build.
define environment
@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14))' \
  || { echo "kuiper needs Python 3.14 or newer; choose one: make PYTHON=/path/to/python3 $(MAKECMDGOALS)"; exit 1; }
@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null \
  || { echo "$(PYTHON) cannot create a virtual environment; on Debian and Ubuntu, install python3-venv:"; \
       $(PYTHON) -c 'import sys; print("sudo apt install python3.%d-venv" % sys.version_info[1])'; exit 1; }
@echo "installing PyTorch and the other dependencies into $(1) (once; a few minutes)"
$(PYTHON) -m venv $(1)
$(1)/bin/python scripts/install_torch.py $(2)
endef

# An environment is out of date if its build of torch does not suit TORCH or the driver.
WRONG_TORCH := $(shell test ! -x $(BIN)/python || TORCH='$(TORCH)' $(BIN)/python scripts/install_torch.py --check 2>/dev/null \
  || echo wrong-torch)
.PHONY: wrong-torch

.venv/installed: EXTRAS := [lint,test,trackers]
.venv/installed .venv/runtime: $(PACKAGE) $(WRONG_TORCH)
	$(call environment,.venv,$(INSTALL_OPTIONS))
	@rm -f .venv/installed .venv/runtime
	$(BIN)/$(PIP_INSTALL) -c constraints.txt -e '.$(EXTRAS)'
	@touch $@

# Running needs no extras. A full installation is used if there is one.
quickstart: $(or $(wildcard .venv/installed),.venv/runtime)
	$(BIN)/python manager.py submit configs/quickstart.yml --follow -o job_name=quickstart-average -o aggregator=average
	$(BIN)/python manager.py submit configs/quickstart.yml --follow
	$(BIN)/python manager.py plot quickstart-average quickstart -o logs/quickstart.png

lint: install
	$(BIN)/ruff format --check kuiper evals examples docs scripts manager.py setup.py
	$(BIN)/ruff check kuiper evals examples docs scripts tests manager.py setup.py
	$(BIN)/mypy

.venv/docs: .venv/installed
	$(BIN)/$(PIP_INSTALL) -c constraints.txt -e '.[docs]'
	@touch $@

docs: .venv/docs
	$(BIN)/python -m mkdocs build --strict

# As in jobs, the allocator keeps freed tensors' memory instead of returning it to the system.
test test-slow test-combinations: export MALLOC_MMAP_THRESHOLD_ := 16777216
test test-slow test-combinations: export MALLOC_TRIM_THRESHOLD_ := 268435456
test: install
	$(PARALLEL) -n $(WORKERS) --rows quick

test-slow: install
	$(ROTATING) -n $(WORKERS) --rows slow -rsfE --durations=10

test-combinations: install
	$(PARALLEL) -n 2 tests/combinations

test-all test-long:
	$(MAKE) -k -j1 ROTATE= test test-slow test-docs test-browser test-slurm test-cluster test-minimum test-pretrained test-cuda test-newest

choose-quick: install
	$(BIN)/python -m pytest --collect-only -q --choose-quick $(BUDGET_test)

selection:
	@echo $(SELECTION)

# The README takes half of the time, and more processes would only delay it.
test-docs: install
	$(ROTATING) -n 2 $(call marked,docs)

test-browser: install
	$(BIN)/python -m pytest $(call marked,browser) -rs

MINIMUM_EXTRAS := wandb,tensorboard,parquet,data,privacy
MINIMUM_TESTS := tests/integration/repository/test_libraries.py \
  $(foreach name,cli_output json_errors ssh_files files_tables files_graphs layouts,$(shell find tests/unit -name test_$(name).py))

.venv-minimum/installed: $(PACKAGE)
	$(call environment,$(@D),--no-compile)
	$(@D)/bin/python scripts/minimum_versions.py $(MINIMUM_EXTRAS) > $(@D)/constraints.txt
	$(@D)/bin/$(PIP_INSTALL) --no-compile -c $(@D)/constraints.txt -e '.[$(MINIMUM_EXTRAS)]' pytest pytest-timeout hypothesis
	@touch $@

test-minimum: .venv-minimum/installed
	.venv-minimum/bin/python -m pytest --disable-warnings $(MINIMUM_TESTS)

NEWEST := $(CURDIR)/.venv-newest
NEWEST_TESTS := tests/integration/repository/test_libraries.py tests/integration/record/test_dashboards.py \
  tests/unit/record/test_trackers.py tests/unit/control_plane/watch/test_forwarding.py tests/cluster/test_wandb_login.py \
  tests/laws/aggregation/test_rules_answers.py tests/laws/aggregation/test_wide_rows.py \
  tests/integration/record/test_own_wandb_calls.py

# Install the newest releases of kuiper's requirements, of those of the extras $(1), and of the packages $(2).
define install_newest
.venv-newest/bin/python scripts/newest_versions.py '$(1)' > .venv-newest/requirements.txt
.venv-newest/bin/$(PIP_INSTALL) --no-compile --no-warn-conflicts --upgrade --upgrade-strategy eager -r .venv-newest/requirements.txt $(2)
endef

# The tests run in a copy without the package's source, so that they can only import the wheel.
test-newest:
	rm -rf .venv-newest
	$(call environment,.venv-newest,--no-compile)
	mkdir .venv-newest/copy
	cp -R kuiper configs examples evals tests README.md LICENSE $(PACKAGE) .venv-newest/copy
	.venv-newest/bin/pip wheel -q --disable-pip-version-check --no-deps -w .venv-newest ./.venv-newest/copy
	cd .venv-newest/copy && rm -rf kuiper build *.egg-info
	$(call install_newest,)
	.venv-newest/bin/python scripts/check_extras.py .venv-newest/kuiper-*.whl
	$(call install_newest,$(MINIMUM_EXTRAS),pytest pytest-timeout pytest-xdist hypothesis psutil)
	.venv-newest/bin/$(PIP_INSTALL) --no-deps .venv-newest/kuiper-*.whl
	@echo "not as in constraints.txt:" $$(.venv-newest/bin/pip list --format=freeze | grep -vixFf constraints.txt)
	cd .venv-newest/copy && '$(NEWEST)/bin/python' -m pytest -n $(WORKERS) --dist worksteal $(NEWEST_TESTS)

.venv/pretrained: .venv/installed
	$(BIN)/$(PIP_INSTALL) -c constraints.txt -e '.[pretrained,datasets]'
	@touch $@

test-pretrained: .venv/pretrained
	$(ROTATING) -n 2 tests/pretrained -rs

# PyPI's builds for Linux, which use CUDA 13. The stand-in replaces the functions that this release calls.
CUDA_TORCH := torch==2.16.0 torchvision==0.29.2
STAND_IN := tests/support/stand_in_cuda

.venv-cuda/installed: $(PACKAGE)
	$(PYTHON) -m venv $(@D)
	grep -vE '^torch(vision)?==' constraints.txt > $(@D)/constraints.txt
	$(@D)/bin/$(PIP_INSTALL) --no-compile -c $(@D)/constraints.txt $(CUDA_TORCH) -e '.[test]'
	@touch $@

.venv-cuda/stand-in: .venv-cuda/installed $(wildcard $(STAND_IN)/*.py $(STAND_IN)/*.c)
	$(@D)/bin/python $(STAND_IN)/build.py
	@touch $@

test-cuda: BIN := .venv-cuda/bin
test-cuda:
	@if $(PYTHON) $(STAND_IN)/requirements.py .venv-cuda; then \
	  $(MAKE) --no-print-directory .venv-cuda/stand-in && $(ROTATING) -n 2 tests/cuda -rsfE --durations=10; \
	fi

# Each process takes a core and about 2 GB of the GPU's memory.
GPU_WORKERS = $(BIN)/python -c 'import os, torch; print(max(1, min(len(os.sched_getaffinity(0)), torch.cuda.mem_get_info()[0] >> 31)))'

test-gpu: install
	@$(BIN)/python -c 'import sys, torch; sys.exit(0 if torch.cuda.is_available() else f"torch {torch.__version__} finds no GPU; make test-cuda needs none")'
	KUIPER_TEST_REAL_GPU=1 OMP_NUM_THREADS=1 $(PARALLEL) -n $$($(GPU_WORKERS)) tests/cuda -rsfE --durations=10

test-cluster: install
	$(ROTATING) -n $(CLUSTER_WORKERS) -m 'not slurm' tests/cluster -rsfE --durations=10

test-slurm: install
	$(ROTATING) -n $(CLUSTER_WORKERS) $(call marked,slurm) -rsfE --durations=10

clean:
	rm -rf .venv .venv-cuda .venv-minimum .venv-newest site build *.egg-info .pytest_cache .hypothesis
	find . -name __pycache__ -prune -exec rm -rf {} +
