# Entry points only: the work is done by tools/.
PREFIX ?= /usr/local
UNITDIR ?= /etc/systemd/system
DESTDIR ?=
# What test-long runs: folders or files of tests/long/. Only the command line sets it, not the environment.
NAME =
# The commit with which test-changed compares the files.
SINCE = HEAD

.PHONY: build compile release demo demo-stop test test-changed test-system test-long test-machine bench install uninstall clean

build:
	@tools/setup.sh build && tools/build.sh

compile:
	@tools/setup.sh build && mkdir -p build && HYPERCORE_BUILD=compile tools/build.sh build/hypercore

release:
	@tools/setup.sh build && tools/release.sh

demo:
	@tools/demo.sh

demo-stop:
	@tools/demo.sh stop

test:
	@tools/test.sh unit

test-changed:
	@tools/test.sh changed "$(SINCE)"

test-system:
	@tools/test.sh system

test-long:
	@tools/test.sh long $(NAME)

test-machine:
	@tools/test-machine.sh

bench:
	@tools/bench.sh

install: build
	./hypercore install --prefix "$(PREFIX)" --unit-dir "$(UNITDIR)" --root "$(DESTDIR)"

uninstall: build
	./hypercore uninstall --prefix "$(PREFIX)" --unit-dir "$(UNITDIR)" --root "$(DESTDIR)"

clean:
	rm -rf hypercore build
