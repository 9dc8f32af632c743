# Sourced by scripts that run programs of later Debian suites, for tests with several versions.
# shellcheck shell=bash

# A mirror of Debian's packages; by default this machine's, which has the later suites too.
mirror=${DEBIAN_MIRROR:-$(apt-get indextargets --no-release-info --format '$(IDENTIFIER) $(RELEASE) $(REPO_URI)' | sed -n 's/^Packages [a-z]* //p' | head -n 1)}

# Runs apt-get for a Debian suite with a separate configuration in DIRECTORY, so the machine's package sources do not change.
apt_of() { # SUITE DIRECTORY ARGUMENT…
  local suite=$1 dir=$2
  shift 2
  mkdir -p "$dir"/{lists/partial,cache/archives/partial,parts}
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" >"$dir/sources.list"
  : >"$dir/status"
  apt-get -qq -o Dir::Etc::SourceList="$dir/sources.list" -o Dir::Etc::SourceParts="$dir/parts" \
    -o Dir::State::Lists="$dir/lists" -o Dir::State::Status="$dir/status" -o Dir::Cache="$dir/cache" \
    -o APT::Sandbox::User=root -o Acquire::Retries=3 -o Acquire::Languages=none "$@"
}

# Downloads a package of a Debian suite, and moves its programs whose names begin like the package's to DIRECTORY/SUITE.
fetch_later() { # SUITE PACKAGE DIRECTORY
  local suite=$1 package=$2 out=$3 tmp
  mkdir -p "$out"
  tmp=$(mktemp -d -p "$out") # on the same file system, so that the last step is atomic
  mkdir "$tmp/debs"
  if apt_of "$suite" "$tmp" update && (cd "$tmp/debs" && apt_of "$suite" "$tmp" download "$package"); then
    mkdir "$tmp/root" "$tmp/bin"
    for deb in "$tmp"/debs/*.deb; do dpkg -x "$deb" "$tmp/root"; done
    find "$tmp/root" -type f -name "$package*" -perm -100 -exec mv {} "$tmp/bin/" \;
    # A concurrent run may have created the directory already.
    mv -T "$tmp/bin" "$out/$suite" 2>/dev/null || [ -x "$out/$suite/$package" ]
  fi
  rm -rf "$tmp"
}
