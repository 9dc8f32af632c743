#!/usr/bin/env bash
# Builds ./hypercore, or the given path: bundles the program, and packs it with Deno into a self-extracting executable.
# If DENORT_BIN names Deno's base runtime, compiles the same bundle with that instead, unless the result fails its self-test.
# HYPERCORE_BUILD=compile|pack insists on one of the two; HYPERCORE_BUILD=bundle only creates the bundle, as a directory to run with Deno.
# Only HYPERCORE_BUILD=compile (make compile) lets Deno download the base runtime, for which we have no checksum.
# HYPERCORE_PLATFORM=linux-amd64|linux-arm64 builds for another machine.
set -euo pipefail
source "$(dirname "$0")/env.sh"
cd "$root"

readonly COMPILE_TIMEOUT_SECONDS=300
readonly SELF_TEST_TIMEOUT_SECONDS=120
readonly OWN_PLATFORM=linux-${arch/x64/amd64}
out=${1:-$root/hypercore}
mode=${HYPERCORE_BUILD:-}
platform=${HYPERCORE_PLATFORM:-$OWN_PLATFORM}
case $mode in "" | compile | pack | bundle) ;; *) die "HYPERCORE_BUILD is '$mode' (compile, pack or bundle)" ;; esac
case $platform in
  linux-amd64) target_arch=x64 target=x86_64-unknown-linux-gnu ;;
  linux-arm64) target_arch=arm64 target=aarch64-unknown-linux-gnu ;;
  *) die "HYPERCORE_PLATFORM is '$platform' (linux-amd64 or linux-arm64)" ;;
esac
[ "$mode" = bundle ] || [ ! -d "$out" ] || die "cannot build $out: it is a directory; give the path of the executable"
if [ "$mode" = bundle ] && [ -n "$(ls -A -- "$out" 2>/dev/null)" ] && ! grep -qs '"build": "bundled"' "$out/build.json"; then
  die "cannot bundle to $out: it is neither an empty directory nor a bundle; give another path"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM HUP
export LC_ALL=C TZ=UTC
dir=$work/bundle
mapfile -t flags < <(grep '^--' tools/deno-flags)

version=$(sed -n 's/^ *"version": "\([^"]*\)".*/\1/p' deno.json | head -n 1)
# A download has no commit, even if it is unpacked inside another repository.
commit=$([ -e .git ] && git rev-parse --short=12 HEAD 2>/dev/null || echo unknown)
if [ "$commit" != unknown ] && [ -n "$(git status --porcelain --untracked-files=no 2>/dev/null)" ]; then commit+=-modified; fi

# deno_folder NAME: prints a folder of Deno's cache.
deno_folder() { deno info --json --no-config | sed -n "s/^ *\"$1\": \"\(.*\)\",\$/\1/p"; }

# npm_file PACKAGE VERSION FILE: downloads a package into Deno's cache, and prints the path of one of its files.
npm_file() {
  deno cache --quiet --no-config --no-lock "npm:$1@$2" || die "cannot download $1"
  find "$(deno_folder npmCache)" -path "*/$1/$2/$3" -print -quit
}

# Sets `esbuild` to the one in Deno's cache. If there is none, Deno would download one, which deno.lock does not cover.
check_esbuild() {
  local download
  esbuild=$(deno_folder denoDir)/$esbuild_folder/esbuild-linux-$arch
  if [ ! -e "$esbuild" ]; then
    download=$(npm_file "@esbuild/linux-$arch" "$esbuild_version" bin/esbuild)
    check_sha256 "the download of esbuild" "$download" "${arch}_esbuild"
    install -D -m 755 "$download" "$esbuild.$$"
    mv -f "$esbuild.$$" "$esbuild"
  fi
  check_sha256 "$esbuild" "$esbuild" "${arch}_esbuild"
}

bundle() {
  mkdir "$dir"
  {
    bundle_code cli/bundle_main.ts >"$dir/main.js" &&
      bundle_code agent/proxy/process/main.ts >"$dir/proxy.js" &&
      bundle_code agent/proxy/workers/worker.ts >"$dir/proxy_worker.js" &&
      bundle_code runtime/sandbox/program/main.ts >"$dir/sandbox_helper.js" &&
      { printf 'export default ' && bundle_script cli/mod.ts; } >"$dir/agent.js" &&
      bundle_commands &&
      deno bundle --frozen --quiet --platform browser --minify -o "$dir/dashboard.js" agent/api/dashboard/mod.tsx &&
      deno bundle --frozen --quiet --platform browser --minify -o "$dir/dashboard.emulator.js" agent/api/dashboard/emulator.ts
  } >"$work/log" 2>&1 || {
    cat "$work/log" >&2
    die "cannot bundle"
  }
  cp agent/api/dashboard/dashboard.{html,css,svg} "$dir"
}

# Writes the programs of commands: those of cli/small_programs.ts, and the large one. Each gets a substitute for its text decoder,
# and the keys that a configuration file may contain.
bundle_commands() {
  local name decoder settings
  decoder=$(platform_of_bundle=browser bundle_script runtime/deno/light_decoder.ts) || return
  settings=$(deno eval --frozen 'import { settingNames } from "./cli/mod.ts"; console.log(JSON.stringify([...await settingNames()]));') || return
  for name in everyday simple commands; do
    {
      printf 'export const decoder = %s\nexport const settingNames = %s\nexport default ' "$decoder" "$settings" &&
        is_command=yes bundle_script "cli/${name/commands/mod}.ts" --external @exodus/bytes/encoding-lite.js --external events-universal \
          --external ../../../agent/agent.ts
    } >"$dir/$name.js" || return
  done
}

# Prints a program as a function with the parameters of a CommonJS module. Its caller can then load Node's modules lazily, and
# substitute the timers; see runtime/deno/lazy_modules.ts.
bundle_script() {
  printf '(function (require, exports, module, { setTimeout, clearTimeout } = globalThis) {' && bundle_code --format cjs "$@" && printf '})\n'
}

# Prints a bundle without comments, and without the paths of its modules, which depend on the places of the checkout and of Deno's cache.
# Its syntax is not minified: the esbuild 0.25.5 in Deno 2.9.11 then removes the disposal of some `using` variables. 0.28.1 does not.
# With `is_command`, the bundle has its protobuf descriptors decoded, so that it starts sooner.
bundle_code() {
  deno bundle --frozen --quiet --platform "${platform_of_bundle:-deno}" -o "$work/code.js" "$@" >&2 &&
    { [ -z "${is_command:-}" ] || deno run --frozen --quiet --allow-all tools/decoded_descriptors.ts "$work/code.js"; } &&
    sed -E '/^var .* = __(esm|commonJS)\(\{$/ { n; s/"[^"]*"/load/ }' "$work/code.js" |
    "$esbuild" --minify-whitespace --legal-comments=none --log-level=error && rm "$work/code.js"
}

# describe KIND: writes what `hypercore version` prints.
describe() {
  printf '{ "version": "%s", "commit": "%s", "build": "%s" }\n' "$version" "$commit" "$1" >"$dir/build.json"
}

# Ends the script unless Deno has its base runtime or can download it. An empty program tells that from a fault of ours.
require_base_runtime() {
  if [ -n "${DENORT_BIN:-}" ]; then
    [ -f "$DENORT_BIN" ] || die "cannot compile: DENORT_BIN names $DENORT_BIN, which is not a file"
    return
  fi
  unset DENORT_BIN # Deno would take an empty value for a path
  : >"$work/empty.js"
  timeout "$COMPILE_TIMEOUT_SECONDS" deno compile --quiet --no-check --no-config --target "$target" -o "$work/empty" "$work/empty.js" ||
    die "cannot compile: Deno cannot get its base runtime. Unpack denort-$target.zip of the release of Deno $deno_version" \
      "and set DENORT_BIN to its file denort, or run 'make', whose packed executable does not need it"
}

# Fails, with the reason in the log, unless the result passes its self-test. That for another machine must be tested there.
# With a code cache, the executable would run code from a file in /tmp without checking its owner, also as root.
compile() {
  local include=() file
  describe compiled
  for file in "$dir"/*; do
    [ "$file" = "$dir/main.js" ] || include+=(--include "$file")
  done
  timeout "$COMPILE_TIMEOUT_SECONDS" deno compile --quiet --no-check --no-code-cache --target "$target" "${flags[@]}" "${include[@]}" \
    -o "$work/hypercore" "$dir/main.js" || return 1
  [ "$platform" != "$OWN_PLATFORM" ] || timeout "$SELF_TEST_TIMEOUT_SECONDS" tools/self-test.sh "$work/hypercore"
} >"$work/log" 2>&1

pack() {
  local deno_binary offset=0 size id sha256 names files pinned=${target_arch}_deno_sha256
  describe self-extracting
  deno_binary=$(deno eval 'console.log(Deno.execPath())')
  # An installed Deno of the same version can be another build.
  if [ "$(sha256sum <"$deno_binary" | cut -c1-64)" != "${!pinned}" ]; then
    deno_binary=$(npm_file "@deno/linux-$target_arch-glibc" "$deno_version" deno)
    check_sha256 "the download of Deno" "$deno_binary" "${target_arch}_deno"
  fi
  chmod 400 "$dir"/*
  # The proxy's user runs it too.
  install -m 555 "$deno_binary" "$dir/hypercore"
  (cd "$dir" && tar --format=ustar --owner=0 --group=0 --numeric-owner --mtime=@0 --sort=name -cf "$work/tar" -- *)
  # xz would double the time of the first start, and minimal systems lack zstd.
  gzip -6 -n -c "$work/tar" >"$work/payload"
  id=$(sha256sum <"$work/tar" | cut -c1-32)
  sha256=$(sha256sum <"$work/payload" | cut -c1-64)
  names=$(cd "$dir" && echo *)
  files=$(cd "$dir" && stat -c '$uid:%A:%s:0' -- * | paste -sd ' ')
  # The launcher contains its own length, so its text is generated until the length no longer changes.
  while :; do
    launcher "$id" "$sha256" $((offset + 1)) "$names" "$files" >"$work/stub"
    size=$(wc -c <"$work/stub")
    [ "$size" != "$offset" ] || break
    offset=$size
  done
  cat "$work/stub" "$work/payload" >"$work/hypercore"
}

launcher() {
  local text
  text=$(cat tools/launcher.sh)
  text=${text/@ID@/$1}
  text=${text/@SHA256@/$2}
  text=${text/@OFFSET@/$3}
  text=${text/@NAMES@/$4}
  text=${text/@FILES@/$5}
  text=${text/@FLAGS@/${flags[*]}}
  printf '%s\n' "$text"
}

[ "$mode" != compile ] || require_base_runtime
check_esbuild
bundle
if [ "$mode" = bundle ]; then
  describe bundled
  mkdir -p -- "$out"
  mv -f -- "$dir"/* "$out"
  exit
fi
made=self-extracting
if [ "$mode" = pack ] || { [ -z "$mode" ] && [ -z "${DENORT_BIN:-}" ]; }; then
  pack
elif compile; then
  made="compiled with Deno's base runtime"
else
  tail -n 5 "$work/log" >&2
  [ "$mode" != compile ] || die "cannot compile a working executable; 'make' builds a packed one"
  echo "the compiled executable does not work; packing instead" >&2
  pack
fi
chmod 755 "$work/hypercore"
# Replaces the old file by a rename, because a running executable cannot be overwritten.
mv -f -- "$work/hypercore" "$out.new"
mv -f -- "$out.new" "$out"
echo "built $out: hypercore $version ($commit), $made, $(($(stat -c %s "$out") / 1048576)) MiB"
