#!/usr/bin/env bash
# make test: installs missing tools, runs all checks and tests, and prints the failures and a line "N passed, N failed".
# With --quick (deno task ok), it leaves out the tests of clusters, with Serf agents and from end to end, and needs no root.
set -euo pipefail
source "$(dirname "$0")/env.sh"
cd "$root"
case "$*" in
  "") quick=no ;;
  --quick) quick=yes ;;
  *) die "usage: tools/test.sh [--quick]" ;;
esac
if [ "$quick" = no ]; then
  [ "$(id -u)" = 0 ] || die "the tests must run as root (containers, network namespaces): sudo make test"
  tools/setup.sh test
fi

# Number of test files that run at the same time. Most of them wait more than they compute.
export DENO_JOBS=4

passed=0 failed=0
logs=$(mktemp -d)
: >"$logs/failures"
declare -A beside=()
end() {
  local name
  for name in "${!beside[@]}"; do kill -- "-${beside[$name]}" 2>/dev/null || true; done
  rm -rf "$logs"
}
trap end EXIT

# Adds the counts in a log of deno test. A run without counts is one failure.
count() {
  local what=$1 status=$2 from=$3 counts
  counts=$(sed -n 's/.*| *\([0-9]*\) passed.*| *\([0-9]*\) failed.*/\1 \2/p' "$from" | tail -n 1)
  [ -n "$counts" ] || counts="0 1"
  passed=$((passed + ${counts% *}))
  failed=$((failed + ${counts#* }))
  [ "$status" = 0 ] && return
  [ "${counts#* }" != 0 ] || failed=$((failed + 1))
  {
    echo "FAILED: $what"
    if grep -q '^ ERRORS $' "$from"; then sed -n '/^ ERRORS $/,$p' "$from"; else tail -n 50 "$from"; fi
  } >>"$logs/failures"
}

# begin NAME COMMAND…: runs a command in the background. It has its own process group, so that `end` also kills its child
# processes.
begin() {
  local name=$1
  shift
  NO_COLOR=1 setsid "$@" >"$logs/$name" 2>&1 &
  beside[$name]=$!
}

# finish NAME: waits for a command that `begin` started, and prints its output.
finish() {
  status=0
  wait "${beside[$1]}" || status=$?
  unset "beside[$1]"
  cat "$logs/$1"
}

# finish_check NAME WHAT: like `finish`, for a check that counts as one test.
finish_check() {
  finish "$1"
  if [ "$status" = 0 ]; then
    passed=$((passed + 1))
  else
    failed=$((failed + 1))
    { echo "FAILED: $2" && cat "$logs/$1"; } >>"$logs/failures"
  fi
}

# finish_tests NAME WHAT: like `finish`, for `deno test`.
finish_tests() {
  finish "$1"
  count "$2" "$status" "$logs/$1"
}

# e2e_group FILE…: runs files of tests in one process, and prints its output and its times when it ends. The CPU time includes agents
# and tools that ended, but not containers.
e2e_group() {
  local log=$logs/e2e/${1//\//-} TIMEFORMAT="$1 and $(($# - 1)) more: %0R s, CPU %0U + %0S s"
  printf 'import "%s";\n' "${@/#/$PWD/}" >"$log.ts"
  {
    time if NO_COLOR=1 deno test -A --no-check --quiet "$log.ts" >"$log" 2>&1; then touch "$log.passed"; fi
  } 2>"$log.time"
  cat "$log.time" >>"$log"
  flock "$logs/e2e" cat "$log"
}

# Prints the files of end-to-end tests, in one line per process. The longest are first. Short files share a process, and so the loaded
# modules, an agent (tests/e2e/shared_agent.ts) and a containerd.
e2e_groups() {
  local left
  # `deno task clusters` runs the first three. Here, tests/faults and the test of an application have the same kinds of faults and moves.
  left=$(git ls-files -co --exclude-standard "*_e2e_test.ts" ":!tests/e2e/cluster_faults_e2e_test.ts" \
    ":!tests/e2e/postgres_cluster_e2e_test.ts" ":!tests/e2e/subnets_cluster_e2e_test.ts" ":!tests/interop" | sort -r)
  # take COUNT REGEX: prints the remaining files that match, in groups of that size.
  take() {
    { grep -E "$2" <<<"$left" || true; } | xargs -r -n "$1"
    left=$(grep -vE "$2" <<<"$left") || true
  }
  # The test of the build follows that of the demo, and compares their executables.
  take 2 '/(demo|build)_e2e'
  take 1 '/(cluster_workloads|trust_cluster|postgres_restore_cluster|application_cluster|faults_cluster|recorded)_e2e'
  take 2 '^runtime/vm/'
  take 4 "$(git grep -l --untracked sharedAgent "*_e2e_test.ts")"
  take 4 '^runtime/container/'
  take 1 '^tests/.*cluster'
  take 5 '^tests/'
  # These measure the memory of their process.
  take 1 'transfer_e2e'
  take 10 .
}

# begin_units PATHSPEC…: starts unit tests. Their files share a module graph per group, because most of the CPU time of a single one is spent on
# loading modules. Each group gets files of all folders, because some folders have only long tests. They have a higher priority: one thread
# runs several nodes, whose timeouts are those of real ones.
begin_units() {
  local files i
  mapfile -t files < <(git ls-files -co --exclude-standard "$@")
  for i in "${!files[@]}"; do
    printf 'import "%s";\n' "$root/${files[i]}" >>"$logs/units-$((i % UNIT_GROUPS))_test.ts"
  done
  begin units "${NICE[@]}" -5 "${TEST[@]}" --parallel "$logs"/units-*_test.ts
}

finish_units() {
  finish_check types "types (deno check)"
  finish_tests examples "examples in the documentation"
  finish_tests simulations "simulations and fuzz tests"
  finish_tests units "unit and contract tests"
}

# Prints the failures and the counts, and ends the script.
report() {
  cat "$logs/failures"
  echo "$passed passed, $failed failed"
  exit $((failed > 0))
}

readonly UNIT_GROUPS=14
readonly TEST=(deno test -A --no-check --quiet)
# Prefix of a command that sets its nice value, which is the first argument. With autogroups, the kernel divides CPU time by session before
# it considers nice values, and `begin` starts a session. Only root can raise a priority.
readonly NICE=(sh -c '{ echo "$0" >/proc/self/autogroup; renice -n "$0" -p $$; } >/dev/null 2>&1; exec "$@"')
begin format deno fmt --check --quiet
begin lint deno lint --quiet
begin generated tools/gen.sh --check
HYPERCORE_BUILD=bundle tools/build.sh "$logs/hypercore"
export HYPERCORE_BUNDLE=$logs/hypercore
finish_check format "formatting (deno fmt)"
finish_check lint "lint (deno lint)"
finish_check generated "generated code (deno task gen)"

# Everything else runs at the same time, so that no CPU is idle until the end.
# The type check has no deadlines, so it yields to the tests.
begin types "${NICE[@]}" 10 deno check --doc --quiet .
begin examples "${TEST[@]}" --doc --ignore='**/*_test.ts,.tools,build'
mapfile -t long < <(git ls-files -co --exclude-standard "tests/sim/*_test.ts" "tests/fuzz/*_test.ts")
DENO_JOBS=1 begin simulations "${NICE[@]}" 10 "${TEST[@]}" "${long[@]}"
units=("*_test.ts" ":!*_e2e_test.ts" ":!tests/interop" ":!tests/sim" ":!tests/fuzz")
if [ "$quick" = yes ]; then
  DENO_JOBS=7 begin_units "${units[@]}" ":!tests/cluster"
  finish_units
  report
fi
DENO_JOBS=3 begin_units "${units[@]}"
# Tests with real Serf agents mostly wait: for a partition alone two minutes. Their timeouts are real too.
begin interop "${NICE[@]}" -5 "${TEST[@]}" --parallel tests/interop
mapfile -t e2e < <(e2e_groups)
mkdir "$logs/e2e"
export logs
# They have the priority of the unit tests, because the timeouts of their agents are real too. Most wait more than they compute.
printf '%s\n' "${e2e[@]}" >"$logs/e2e-groups"
setsid "${NICE[@]}" -5 xargs -a "$logs/e2e-groups" -P "$DENO_JOBS" -L 1 bash -c "$(declare -f e2e_group)"'; e2e_group "$@"' bash &
beside[e2e]=$!
wait "${beside[e2e]}"
unset "beside[e2e]"
for group in "${e2e[@]}"; do
  log=${group%% *} status=0
  log=$logs/e2e/${log//\//-}
  [ -e "$log.passed" ] || status=1
  count "$group" "$status" "$log"
done
finish_units
finish_tests interop "tests with Serf agents"
report
