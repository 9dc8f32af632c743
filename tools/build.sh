#!/usr/bin/env bash
# Builds ./hypercore, or the given path: bundles the program, and packs it with Deno into a self-extracting executable.
# If DENORT_BIN names Deno's base runtime, compiles it with that instead. HYPERCORE_BUILD=compile|pack
# selects one of the two; HYPERCORE_BUILD=bundle only creates the bundle, as a directory to run with Deno.
set -euo pipefail
source "$(dirname "$0")/env.sh"
cd "$root"

readonly COMPILE_TIMEOUT_SECONDS=300
# A larger young generation saves garbage collections during the start.
readonly V8_FLAGS=--v8-flags=--min-semi-space-size=8
out=${1:-$root/hypercore}
mode=${HYPERCORE_BUILD:-${DENORT_BIN:+compile}}
case ${mode:=pack} in compile | pack | bundle) ;; *) die "HYPERCORE_BUILD is '$mode' (compile, pack or bundle)" ;; esac
# Otherwise Deno would download the base runtime, without a checksum.
[ "$mode" != compile ] || [ -f "${DENORT_BIN:-}" ] || die "cannot compile: set DENORT_BIN to the file denort of Deno $deno_version"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM HUP
export LC_ALL=C TZ=UTC

version=$(sed -n 's/^ *"version": "\([^"]*\)".*/\1/p' deno.json | head -n 1)
commit=$(git rev-parse --short=12 HEAD 2>/dev/null || echo unknown)
if [ "$commit" != unknown ] && [ -n "$(git status --porcelain --untracked-files=no 2>/dev/null)" ]; then commit+=-modified; fi

# Deno runs the esbuild in its cache. If there is none, it downloads one, which deno.lock does not cover.
check_esbuild() {
  local info cache file
  info=$(deno info --json --no-config)
  folder() { sed -n "s/^ *\"$1\": \"\(.*\)\",\$/\1/p" <<<"$info"; }
  file=$(folder denoDir)/$esbuild_folder/esbuild-linux-$arch
  if [ ! -e "$file" ]; then
    deno cache --quiet --no-config --no-lock "npm:@esbuild/linux-$arch@$esbuild_version" || die "cannot download esbuild"
    cache=$(find "$(folder npmCache)" -path "*/@esbuild/linux-$arch/$esbuild_version/bin/esbuild" -print -quit)
    check_sha256 "the download of esbuild" "$cache" "$esbuild_sha256"
    install -D -m 755 "$cache" "$file.$$"
    mv -f "$file.$$" "$file"
  fi
  check_sha256 "$file" "$file" "$esbuild_sha256"
}

# The program is not minified: the esbuild 0.25.5 in Deno 2.9.6 then removes the disposal of some `using` variables. 0.28.1 does not.
bundle() {
  local kind=$1 dir=$work/$1
  "$2" "$dir" >"$work/log" 2>&1 &&
    deno bundle --frozen --quiet --platform deno -o "$dir/proxy_worker.js" agent/proxy/workers/worker.ts >>"$work/log" 2>&1 &&
    deno bundle --frozen --quiet --platform browser --minify -o "$dir/dashboard.js" agent/dashboard/mod.tsx >>"$work/log" 2>&1 &&
    deno bundle --frozen --quiet --platform browser --minify -o "$dir/dashboard.emulator.js" agent/dashboard/emulator.ts >>"$work/log" 2>&1 || {
    cat "$work/log" >&2
    die "cannot bundle"
  }
  cp agent/dashboard/dashboard.{html,css,svg} "$dir"
  printf '{ "version": "%s", "commit": "%s", "build": "%s" }\n' "$version" "$commit" "$kind" >"$dir/build.json"
}

bundle_modules() {
  deno bundle --frozen --quiet --platform deno --code-splitting --outdir "$1" main.ts
}

# Bundles the program for runtime/deno/compiled_program.ts.
bundle_programs() {
  deno bundle --frozen --quiet --platform deno -o "$1/main.js" cli/bundle_main.ts &&
    bundle_program "$1/agent.js" &&
    bundle_program "$1/commands.js" --external ../../../agent/agent.ts
}

bundle_program() {
  local file=$1
  shift
  deno bundle --frozen --quiet --platform deno --format cjs "$@" -o "$file.cjs" cli/mod.ts || return 1
  # Only comments contain other characters than ASCII. With them, V8 would need two bytes for each character.
  { printf '(function (require, exports, module) {' && tr -d '\200-\377' <"$file.cjs" && printf '})\n'; } >"$file"
  rm "$file.cjs"
}

# Bundles the program with the compiled code of its commands. `list` uses most of what they have in common; it fails, because the port is
# closed.
bundle_compiled() {
  local kind=$1 dir=$work/$1
  bundle "$kind" bundle_programs
  deno run --allow-all --no-config --unstable-net --unstable-no-legacy-abort "$V8_FLAGS" "$dir/main.js" list --api 127.0.0.1:1 \
    >"$work/log" 2>&1 || true
  [ -s "$dir/commands.code" ] || {
    cat "$work/log" >&2
    die "cannot store compiled code"
  }
}

compile() {
  bundle compiled bundle_modules
  local dir=$work/compiled include=() file
  for file in "$dir"/*; do
    [ "$file" = "$dir/main.js" ] || include+=(--include "$file")
  done
  # Deno stores compiled code of modules before their functions run. Without --no-lazy, each start would compile them again.
  timeout "$COMPILE_TIMEOUT_SECONDS" deno compile --quiet --allow-all --no-prompt --no-config --no-lock --no-remote --no-npm \
    --unstable-net --unstable-no-legacy-abort "$V8_FLAGS,--no-lazy" "${include[@]}" -o "$work/hypercore" "$dir/main.js" >"$work/log" 2>&1 || return 1
  "$work/hypercore" version >/dev/null 2>>"$work/log"
}

pack() {
  bundle_compiled self-extracting
  local dir=$work/self-extracting deno_binary offset=0 size id sha256 names files
  deno_binary=$(deno eval 'console.log(Deno.execPath())')
  cp -- "$deno_binary" "$dir/hypercore"
  chmod 500 "$dir/hypercore"
  chmod 400 "$dir"/*.js "$dir"/*.code "$dir"/dashboard.* "$dir/build.json"
  (cd "$dir" && tar --format=ustar --owner=0 --group=0 --numeric-owner --mtime=@0 --sort=name -cf "$work/tar" -- *)
  gzip -6 -n -c "$work/tar" >"$work/payload"
  id=$(sha256sum <"$work/tar" | cut -c1-32)
  sha256=$(sha256sum <"$work/payload" | cut -c1-64)
  names=$(cd "$dir" && echo *)
  files=$(cd "$dir" && stat -c '%n $uid %a %s 0' -- *)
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
  text=${text/@V8_FLAGS@/$V8_FLAGS}
  printf '%s\n' "$text"
}

check_esbuild
if [ "$mode" = bundle ]; then
  bundle_compiled bundled
  rm -rf -- "$out"
  mv -- "$work/bundled" "$out"
  exit
fi
if [ "$mode" = pack ]; then
  pack
  made=self-extracting
elif compile; then
  made="compiled with Deno's base runtime"
else
  tail -n 5 "$work/log" >&2
  die "cannot compile"
fi
chmod 755 "$work/hypercore"
# Replaces the old file by a rename, because a running executable cannot be overwritten.
mv -f -- "$work/hypercore" "$out.new"
mv -f -- "$out.new" "$out"
echo "built $out: hypercore $version ($commit), $made, $(($(stat -c %s "$out") / 1048576)) MiB"
