# Needs Python 3.14 and make; everything else is installed into .venv, at the versions and with the hashes that
# the lock files in requirements/ name.
#   make run       start a cluster of three nodes on this machine (Ctrl-C stops it)
#   make quick     check a change: format, lint, types, unit tests
#   make test      run the main tests (ARGS=tests/oracle: all tests of a folder or file, whatever their tier)
#   make test-extended  run the other tests on real processes, the browser, and further cases of tables
#   make test-slow  run the slow tests: long simulations, planted bugs, long trials on real processes
#   make test-slow-virtual  only those that need no real nodes (`make test-slow-processes`: the others)
#   make test-compiled  run a selection of tests on the compiled build
#   make macos     on Linux: check the types for macOS, and run a selection of tests under an imitation of it
#   make releases  test upgrades from the real releases, which it installs from the git history
#   make foreign   test software that expects Redis, such as Django's cache, from the packages of the registries
#   make lowest    test the client, the CLI and a cluster with the oldest dependencies that pyproject.toml allows
#   make check     what a change must pass, as in CI: format, lint, types, site, macos, test, test-extended, releases, test-compiled
#   make release-check  run every tier, resume after an interruption, and print a table (ARGS=--help)
#   make format    format the code
#   make docs      generate docs/reference/ and parts of deploy/ from the code
#   make site      build the manual as a searchable site in build/site/html, and fail on a broken link
#   make compile   compile the hot modules now (`make run` does it in the background, unless QUORATE_COMPILE=0)
#   make wheel     build packages in dist/: one compiled for this platform, one for all, and the client
#   make release-wheels  the same on Linux, with the manylinux tag that PyPI requires
#   make bench     measure a running cluster
#   make headline  measure the README's figures beside other stores (as root; ARGS=--help)
#   make instructions  fail if a request needs over 5% more instructions than in 0.13.0 (ARGS=--last: the last release)
#   make sim       simulate 2,000 clusters with faults (`make sim-quick`: 100 short ones)
#   make trials    inject faults into real processes
#   make vm        follow the operator's manual under systemd, in a virtual machine and containers (as root)
#   make lock      update the lock files after a change of pyproject.toml (ARGS=--upgrade: and all that it leaves open)
#   make sbom      list all packages that a node needs in build/sbom.json (CycloneDX)
#   make clean     remove what was built; data stays

PYTHON_VERSIONS := $(shell sed -n 's/.*"Programming Language :: Python :: \(3\.[0-9]*\)".*/\1/p' pyproject.toml)
NEEDS_PYTHON := Quorate needs Python $(lastword $(PYTHON_VERSIONS))
is_supported = "$(1)" -c 'import sys; sys.exit("%d.%d" % sys.version_info[:2] not in sys.argv)' $(PYTHON_VERSIONS) 2>/dev/null
# python3 if it is supported, otherwise a supported version on the PATH.
PYTHON ?= $(or $(shell for name in python3 $(PYTHON_VERSIONS:%=python%); do \
  $(call is_supported,$$name) && echo $$name && break; done),python3)
VENV   := .venv
BIN    := $(VENV)/bin
# What a cluster needs, and what tests and checks need as well.
INSTALLED := $(VENV)/.installed
TOOLS     := $(VENV)/.tools
# Workers of a test run. Each collects all tests, so more workers than cores pay only where tests wait for real
# processes. Six at most, which the ports of tests/support/processes/free_ports.py are enough for.
JOBS   ?= $(shell n=$$(($(JOBS_PER_CORE) * $$(getconf _NPROCESSORS_ONLN 2>/dev/null || echo 2))); echo $$((n > 6 ? 6 : n)))
JOBS_PER_CORE = 1
test-extended test-slow-processes releases: JOBS_PER_CORE = 2
ARGS   ?=
# Compiled code checks types at run time, and handles signals, forks and recursion differently. These tests send bad or
# deeply nested input, interrupt and fork clients, and use each protocol on real nodes.
COMPILED_TESTS := tests/smoke tests/conformance tests/integration/test_bad_input.py \
  $(addprefix tests/guarantees/,bad_input clients bad_disks/test_damaged_records.py) \
  $(addprefix tests/property/,test_resp_fuzz.py test_peer_wire_fuzz.py) \
  $(addprefix tests/unit/api/,resp/test_parser.py resp/test_ranges.py dynamodb/test_fuzzed_requests.py) \
  $(addprefix tests/unit/,client/test_values.py data/typed/test_typed_values.py) \
  tests/unit/node/admin/peers/test_hostile_messages.py
# Of `make sim`: how many seeds, how long each is in virtual seconds, and the first of them (left out: a fresh one).
SEEDS   ?= 2000
SECONDS ?= 120
FIRST   ?=

# Without byte code, each of the thousand processes that a test run starts would compile all modules anew.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: help setup compile run quick test test-extended test-slow test-slow-virtual test-slow-processes test-compiled macos releases foreign lowest check release-check static format docs site wheel release-wheels bench headline instructions sim sim-quick trials vm fuzz lock sbom clean

help:
	@sed -n 's/^#   make/make/p' Makefile

setup: $(TOOLS)

$(INSTALLED): pyproject.toml requirements/compiler.txt
	$(call install,compiler)

$(TOOLS): pyproject.toml requirements/dev.txt
	$(call install,dev)
	@touch $(INSTALLED)

PIP := python -m pip --quiet --disable-pip-version-check install

# An environment whose Python is supported stays, so `make test` after `make run` only adds packages.
define environment
	@$(call is_supported,$(BIN)/python) && [ -x $(BIN)/pip ] && exit; \
	python="$(PYTHON)"; \
	$(call is_supported,$$python) || { \
	  echo "make: $(NEEDS_PYTHON), and '$$python' is $$("$$python" -V 2>/dev/null || echo missing)." \
	    "Install a supported version, or name one: make PYTHON=/path/to/python$(lastword $(PYTHON_VERSIONS))" >&2; exit 1; }; \
	echo "$$python -m venv $(VENV)"; \
	"$$python" -m venv --clear $(VENV) || { \
	  rm -rf $(VENV); echo "make: '$$python' cannot make a virtual environment (on Debian and Ubuntu: apt install python3-venv)" >&2; exit 1; }
endef

# pip examines every file that a package has ever published, which takes over a minute for requirements/dev.txt. So it
# installs only uv, and uv installs the rest. uv ignores pip's settings: pip does all the work if they name another
# index, or if uv fails. Both check the hashes, and leave the byte code to Python.
# Extensions beside the sources are left over from versions that compiled them there.
define install
	$(environment)
	@find src -name '*.so' -not -path 'src/quorate/compiled/*' -delete
	@echo "Installing requirements/$(1).txt"
	@{ ! $(BIN)/python -m pip config list | grep -q '^[^=]*index' \
	  && $(BIN)/$(PIP) --only-binary :all: --require-hashes -r requirements/installer.txt \
	  && $(BIN)/uv pip install --quiet --python $(VENV) --require-hashes -r requirements/$(1).txt; } \
	  || { echo "Using pip, which is slower than uv"; $(BIN)/$(PIP) --no-compile --require-hashes -r requirements/$(1).txt; } \
	  || { $(BIN)/python tools/supported_platform.py; exit 1; }
	$(BIN)/$(PIP) --no-deps --no-build-isolation -e .
	@touch $@
endef

compile: $(INSTALLED)
	@$(BIN)/python tools/compile.py

run: $(INSTALLED)
	@exec $(BIN)/python tools/run.py $(BIN)/quorate up $(ARGS)

# The tests of a file run in one worker, so that a cluster that they share starts once. Files start in alphabetical
# order, and the short ones of tests/unit fill the end.
PYTEST = $(BIN)/python -m pytest -q -n $(JOBS) --dist loadfile --no-loadscope-reorder
# These folders need the package registries, and have targets of their own.
OFFLINE = --ignore=tests/foreign --ignore=tests/releases
# The tests that ARGS names, whatever their tier. If it names none, the target's own tests.
chosen = $(if $(findstring tests/,$(ARGS)),,$(1)) $(ARGS)
MAIN_TIER = -m "not extended and not slow"
COMPILED = $(shell $(BIN)/python -c 'from quorate import _compiled; print("yes" if _compiled.COMPILED else "")')

# On the sources: compiling would take longer than it saves. The two folders hold only later tiers (tests/conftest.py).
test: $(TOOLS)
	@QUORATE_PURE=1 $(PYTEST) $(call chosen,$(MAIN_TIER) $(OFFLINE) --ignore=tests/integration --ignore=tests/browser)

test-extended: $(TOOLS)
	@QUORATE_PURE=1 $(PYTEST) $(call chosen,-m "extended and not slow" $(OFFLINE))

test-slow: test-slow-virtual test-slow-processes

# Compiled if there is a C compiler, except for the tests that patch modules. Exit code 5 means that there are none.
define slow_tests
	@QUORATE_PURE=1 $(PYTEST) $(2) -m "slow and $(1) and sources" --ignore=tests/foreign $(ARGS); code=$$?; \
	$(PYTEST) $(2) -m "slow and $(1) and not sources" --ignore=tests/foreign $(ARGS) && [ $$code = 0 -o $$code = 5 ]
endef

# These cases share no cluster, and some files have hundreds of seeds, so workers take single cases.
test-slow-virtual: $(TOOLS) compile
	$(call slow_tests,not integration,--dist worksteal)

test-slow-processes: $(TOOLS) compile
	$(call slow_tests,integration)

test-compiled: $(TOOLS) compile
	@$(if $(COMPILED),$(PYTEST) $(call chosen,-m "not slow and not sources" $(COMPILED_TESTS)), \
	  echo "make: there are no compiled modules to test" >&2; [ "$$CI" != true ])

# The releases are kept in build/releases.
releases: $(TOOLS)
	@QUORATE_PURE=1 $(PYTEST) --dist worksteal $(call chosen,-m "not slow" tests/releases)

# The packages are kept in build/foreign.
foreign: $(TOOLS)
	@QUORATE_PURE=1 $(BIN)/python -m pytest -q tests/foreign $(ARGS)

quick: static
	@QUORATE_PURE=1 $(PYTEST) $(call chosen,$(MAIN_TIER) tests/unit)

static: $(TOOLS)
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy

# tests/without_linux hides Linux's calls and files from Python. ARGS=tests/unit runs other tests in that way.
macos: $(TOOLS)
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin
	@QUORATE_PURE=1 PYTHONPATH="$(CURDIR)/tests/without_linux" WITHOUT_LINUX=macos DRIVE_FLUSHES=/dev/null \
	  $(PYTEST) $(call chosen,$(MAIN_TIER) tests/unit/adapters tests/unit/server)

check: static site macos test test-extended releases test-compiled

# The results are kept in build/release-check.
release-check: $(TOOLS)
	@exec $(BIN)/python -m tests.release_check $(ARGS)

format: $(TOOLS)
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .
	@PATH="build/bin:$$PATH"; if command -v biome >/dev/null; then biome check --write; \
	  else echo "make: skipped the dashboard's JavaScript. To install Biome: .ci/install-programs build/bin" >&2; fi

docs: $(INSTALLED)
	QUORATE_PURE=1 $(BIN)/python -m tools.reference
	QUORATE_PURE=1 $(BIN)/python -m tests.transcripts

SITE_TOOLS := build/site-tools

site: $(SITE_TOOLS)/.installed
	$(SITE_TOOLS)/bin/python tools/site_sources.py build/site
	cd build/site && ../../$(SITE_TOOLS)/bin/zensical build --strict --config-file mkdocs.yml
	@echo "To read it: python3 -m http.server --bind 127.0.0.1 --directory build/site/html"

PIP_WHEEL = $(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-build-isolation --no-deps --wheel-dir dist

wheel: compile
	QUORATE_COMPILE=1 $(PIP_WHEEL) .
	QUORATE_COMPILE=0 $(PIP_WHEEL) .
	$(PIP_WHEEL) ./packages/client
	@ls dist/*.whl

# Needs a running cluster: `make run` in another terminal.
bench: compile
	$(BIN)/quorate bench $(ARGS)

# Needs quiet cores. The results are kept in build/headline.
headline: $(TOOLS) compile
	$(BIN)/python -m benchmarks.headline.measure $(ARGS)

# Needs valgrind and libfaketime. The release is kept in build/instructions.
instructions: $(TOOLS) compile
	$(BIN)/python -m benchmarks.request_cost.instructions $(ARGS)

# Hours on two cores. `make sim FIRST=1 ARGS='--faults wipe,power'` chooses; build/sim.json tells what came of it.
sim: compile
	$(BIN)/quorate sim $(if $(FIRST),--seed $(FIRST)) --runs $(SEEDS) --seconds $(SECONDS) --faults default,hosts --report build/sim.json $(ARGS)
	$(if $(ARGS),,$(BIN)/quorate sim $(if $(FIRST),--seed $(FIRST)) --runs 100 --seconds 10 --faults "default,hosts,dead host")
	$(if $(ARGS),,$(BIN)/quorate sim $(if $(FIRST),--seed $(FIRST)) --runs 100 --seconds 4 --workload spares)
	$(if $(ARGS),,$(BIN)/quorate sim $(if $(FIRST),--seed $(FIRST)) --runs 50 --seconds 4 --workload locks)
	$(if $(ARGS),,$(BIN)/quorate sim $(if $(FIRST),--seed $(FIRST)) --runs 100 --seconds 6 --workload sides)
	$(if $(ARGS),,$(BIN)/quorate sim $(if $(FIRST),--seed $(FIRST)) --runs 100 --seconds 15 --workload clocks)
	$(if $(ARGS),,$(BIN)/quorate sim $(if $(FIRST),--seed $(FIRST)) --runs 200 --seconds 4 --workload sick-host)
	$(if $(ARGS),,$(BIN)/quorate sim $(if $(FIRST),--seed $(FIRST)) --runs 100 --seconds 8 --workload last-host)

sim-quick: compile
	$(BIN)/quorate sim $(if $(FIRST),--seed $(FIRST)) --runs 100 --seconds 30 --report build/sim-quick.json $(ARGS)

# Faults on five real processes, half an hour; some need root, and say so. Reports go to build/.
trials: compile
	for trial in kill pause slow reboot lost-host restart network disk-full clock transactions one-fault dead-hosts; do \
	  $(BIN)/python -m quorate_testing.trials $$trial --json build/trial-$$trial.json $(ARGS) || exit 1; done

# The hosts have no network but their own, and end with this command. ARGS='--containers --minutes 1' is a quick rehearsal.
vm: $(TOOLS)
	$(BIN)/python -m tests.vm.images
	unshare --net --pid --fork --kill-child --mount-proc $(BIN)/python -m tests.vm.scenarios $(ARGS)

# Every port, one after the other: an hour or so. ARGS='--seed 7' repeats a run.
fuzz: $(TOOLS)
	QUORATE_PURE=1 $(BIN)/python -m quorate_testing.fuzz all --messages 1000000 $(ARGS)

# One file for nodes (`runtime`), one with the compiler, one with the tools of developers, one with the installer, one for
# the site, and one with the tools below. Each is for all platforms and versions of Python that we support.
RELEASE_TOOLS := build/release-tools
RESOLVE = $(RELEASE_TOOLS)/bin/uv pip compile --quiet --universal --python-version 3.14 \
  --constraints requirements/constraints.in --generate-hashes --custom-compile-command 'make lock' $(ARGS)

lock: $(RELEASE_TOOLS)/.installed
	$(RESOLVE) pyproject.toml --extra dev --output-file requirements/dev.txt
	$(RESOLVE) pyproject.toml --constraints requirements/dev.txt --extra compiler --output-file requirements/compiler.txt
	$(RESOLVE) pyproject.toml --extra s3 --constraints requirements/dev.txt --output-file requirements/runtime.txt
	$(RESOLVE) --group installer --output-file requirements/installer.txt
	$(RESOLVE) --group release --output-file requirements/release.txt
	$(RESOLVE) --group site --output-file requirements/site.txt

# auditwheel finds the oldest C library that has all the symbols of the compiled modules, and tags the wheel for it.
release-wheels: wheel $(RELEASE_TOOLS)/.installed
	PATH="$(CURDIR)/$(RELEASE_TOOLS)/bin:$$PATH" auditwheel repair --wheel-dir dist dist/*-linux_*.whl
	rm dist/*-linux_*.whl

# The lock files have recent versions, so only this tests the lower bounds. It needs the registry.
# The byte code comes first, because compiling it would add 5 MB to the memory that a test measures.
LOWEST_INSTALL = $(RELEASE_TOOLS)/bin/uv pip install --quiet --python build/lowest
LOWEST_TESTS   = $(addprefix tests/unit/,client cli api/http api/resp/test_scripts.py adapters/test_metrics.py) \
  tests/unit/storage/test_envelope.py tests/unit/net/test_message_ranges.py tests/unit/metadata/test_metadata.py \
  tests/unit/server/network tests/unit/server/test_configuration.py tests/unit/server/cluster/test_http_listen.py \
  tests/unit/server/runtime/test_output.py \
  $(patsubst %,tests/smoke/test_%.py,cli client http) tests/integration/test_http_upgrade.py \
  $(patsubst %,tests/integration/test_%.py,cli client client_tls http_nodes metrics_of_nodes peer_tls)

lowest: $(RELEASE_TOOLS)/.installed
	@"$(PYTHON)" -m venv --clear --without-pip build/lowest
	$(LOWEST_INSTALL) --resolution lowest-direct --only-binary :all: -r pyproject.toml
	$(LOWEST_INSTALL) --constraints requirements/dev.txt hypothesis pytest pytest-timeout pyyaml redis
	$(LOWEST_INSTALL) --no-deps -e .
	build/lowest/bin/python -m compileall -q src
	QUORATE_PURE=1 build/lowest/bin/python -m pytest -q $(call chosen,-m "not slow" $(LOWEST_TESTS))

# Of an environment that has what a node needs and nothing else.
sbom: $(RELEASE_TOOLS)/.installed
	@"$(PYTHON)" -m venv --clear --without-pip build/runtime
	$(RELEASE_TOOLS)/bin/uv pip install --quiet --python build/runtime --require-hashes -r requirements/runtime.txt
	$(RELEASE_TOOLS)/bin/cyclonedx-py environment build/runtime --pyproject pyproject.toml --output-reproducible \
	  --output-file build/sbom.json
	@echo build/sbom.json

# The target is a stamp, because an interrupted installation leaves its folder behind.
$(RELEASE_TOOLS)/.installed $(SITE_TOOLS)/.installed: build/%-tools/.installed: requirements/%.txt
	@"$(PYTHON)" -m venv --clear $(@D)
	$(@D)/bin/$(PIP) --require-hashes -r $<
	@touch $@

clean:
	rm -rf $(VENV) build dist src/*.egg-info src/quorate/compiled .mypy_cache .ruff_cache .pytest_cache .hypothesis
	find src tests -name __pycache__ -type d -prune -exec rm -rf {} +
