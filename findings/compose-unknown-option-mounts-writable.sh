#!/usr/bin/env bash
# compose-go v2.16.1, the parser of Docker Compose: an unknown option in the short syntax of a volume is dropped without an error or a warning.
#
# So `:readonly`, the spelling of `docker run --mount`, leaves the mount writable, and so do `:RO` and a space before `ro`.
#
# Seen:  /ro → read-only    /readonly → writable    /capitals → writable    /space → writable
#
# Needs go.
set -euo pipefail
work=$(mktemp -d)
trap 'chmod -R u+w "$work"; rm -rf "$work"' EXIT
cd "$work"
export GOPATH=$work/go GOFLAGS=-mod=mod

cat >compose.yaml <<'END'
services:
  web:
    image: web
    volumes: ["./site:/ro:ro", "./site:/readonly:readonly", "./site:/capitals:RO", "./site:/space: ro"]
END
cat >main.go <<'END'
package main

import (
	"context"
	"fmt"

	"github.com/compose-spec/compose-go/v2/cli"
)

func main() {
	options, err := cli.NewProjectOptions([]string{"compose.yaml"}, cli.WithName("shop"))
	if err != nil {
		panic(err)
	}
	project, err := options.LoadProject(context.Background())
	if err != nil {
		panic(err)
	}
	for _, volume := range project.Services["web"].Volumes {
		fmt.Printf("%s: read-only %t\n", volume.Target, volume.ReadOnly)
	}
}
END
go mod init finding 2>/dev/null
go get github.com/compose-spec/compose-go/v2@v2.16.1 2>/dev/null
seen=$(go run . 2>&1 | grep -v '^go: ')
echo "$seen"
[ "$seen" = '/ro: read-only true
/readonly: read-only false
/capitals: read-only false
/space: read-only false' ] || { echo "this has changed" >&2; exit 1; }
