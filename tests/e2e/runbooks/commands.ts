/** What manuals and scripts do with the commands of Compose. */

import type { Runbook } from "./runbook.ts";

export const COMMAND_RUNBOOKS: readonly Runbook[] = [
  {
    name: "dump-and-load",
    setup: `services "db: {$box, volumes: ['data:/data']}" 'volumes: {data: {}}'`,
    steps: `
      quiet up -d
      inside db 'echo rows >/data/t'
      inside db 'cat /data/t' >dump
      quiet down -v
      quiet up -d db
      inside db 'cat >>/data/t' <dump
      inside db 'cat /data/t'`,
    expected: "rows",
  },
  {
    name: "migrate-before-up",
    setup: `services "app: {$box, environment: {V: v1}}"`,
    steps: `
      quiet up -d
      sed -i s/v1/v2/ compose.yaml
      compose run --rm -T app sh -c 'echo $V'
      inside app 'echo $V'`,
    expected: "v2 v1",
  },
  {
    name: "build-then-up",
    setup: String.raw`
      echo one >v
      printf 'FROM test/box:1\nCOPY v /v\n' >Dockerfile
      services "app: {build: .}"`,
    steps: `
      quiet build
      quiet up -d
      inside app 'cat /v'`,
    expected: "one",
  },
  {
    name: "up-builds-once",
    setup: String.raw`
      echo one >v
      printf 'FROM test/box:1\nCOPY v /v\n' >Dockerfile
      services "app: {build: .}"`,
    steps: `
      quiet up -d
      echo two >v
      quiet up -d
      inside app 'cat /v'
      compose run --rm app cat /v
      quiet up -d --build
      inside app 'cat /v'`,
    expected: "one one two",
  },
  {
    name: "config",
    setup: `services "a: {$box}, b: {$box}"`,
    steps: `
      quiet config -q
      compose config --services | sort
      compose config --images | sort -u`,
    expected: "a b test/box:1",
  },
  {
    name: "is-it-running",
    setup: `services "a: {$box}, b: {$box}"`,
    steps: String.raw`
      quiet up -d
      quiet stop b
      compose ps --services --status running
      compose ps a --format json | sed -E 's/.*"State":"([a-z]+)".*/\1/'`,
    expected: "a running",
  },
  {
    name: "ids-of-stopped",
    setup: `services "a: {$box}, b: {$box}"`,
    steps: `
      quiet up -d
      quiet stop b
      compose ps -q a | wc -l
      compose ps -q b | wc -l`,
    expected: "1 0",
  },
  {
    name: "profile-stays",
    setup: `services "app: {$box}, mail: {$box, profiles: [mail]}"`,
    steps: `
      quiet --profile mail up -d
      quiet up -d
      sleep 8
      runs mail`,
    expected: "yes",
  },
  {
    name: "second-file-stays",
    setup: `services "app: {$box}"`,
    steps: `
      echo "services: {backup: {$box}}" >extra.yaml
      quiet up -d
      quiet -f extra.yaml up -d
      sleep 8
      runs app`,
    expected: "yes",
  },
  {
    name: "init-runs-again",
    setup:
      `services "init: {$box, command: [sh, -c, 'echo >>/d/n'], volumes: ['data:/d']}, app: {$box, volumes: ['data:/d'], depends_on: {init: {condition: service_completed_successfully}}}" 'volumes: {data: {}}'`,
    steps: `
      quiet up -d
      quiet up -d
      inside app 'cat /d/n' | wc -l`,
    expected: "2",
  },
  {
    name: "one-shot-by-up",
    setup:
      `services "renew: {$box, command: [sh, -c, 'echo >>/d/n'], volumes: ['data:/d']}, web: {$box, volumes: ['data:/d']}" 'volumes: {data: {}}'`,
    steps: `
      quiet up -d
      sleep 2
      quiet up renew
      inside web 'cat /d/n' | wc -l`,
    expected: "2",
  },
  {
    name: "failed-job-runs-once",
    setup:
      `services "job: {$box, command: [sh, -c, 'echo >>/d/n; exit 1'], volumes: ['data:/d']}, web: {$box, volumes: ['data:/d']}" 'volumes: {data: {}}'`,
    steps: `
      compose up -d >&2
      sleep 5
      inside web 'cat /d/n' | wc -l
      runs web`,
    expected: "1 yes",
  },
  {
    name: "set-up-while-unhealthy",
    setup: `services "app: {$box, healthcheck: {test: 'test -e /tmp/set-up', interval: 1s, retries: 2}}"`,
    steps: `
      compose up -d >&2
      inside app 'echo done >/tmp/set-up; cat /tmp/set-up'`,
    expected: "done",
  },
  {
    name: "logs-of-a-crash",
    setup: `services "app: {$box, command: [sh, -c, 'echo no-password; exit 1'], restart: always}"`,
    steps: `
      compose up -d >&2
      sleep 2
      compose logs app | grep -c -m1 no-password`,
    expected: "1",
  },
  {
    name: "scale",
    setup: `services "worker: {$box}"`,
    steps: `
      quiet up -d --scale worker=3
      compose ps -q worker | wc -l`,
    expected: "3",
  },
  {
    name: "nightly-update",
    setup: `services "app: {$box, pull_policy: never}"`,
    steps: `
      quiet pull -q --ignore-pull-failures
      quiet up -d --remove-orphans --quiet-pull --wait --wait-timeout 60
      runs app`,
    expected: "yes",
  },
  {
    name: "from-another-folder",
    setup: `services "app: {$box}"`,
    steps: `
      p=$PWD
      cd /
      quiet --project-directory "$p" --ansi never up -d
      cd "$p"
      runs app`,
    expected: "yes",
  },
  {
    name: "recreate-one",
    setup: `services "a: {$box}, b: {$box}"`,
    steps: `
      quiet up -d
      inside a 'echo kept >/tmp/f'
      inside b 'echo kept >/tmp/f'
      quiet rm -fsv a
      quiet up -d
      inside a 'cat /tmp/f || echo fresh'
      inside b 'cat /tmp/f'`,
    expected: "fresh kept",
  },
  {
    name: "force-recreate",
    setup: `services "a: {$box, depends_on: [b]}, b: {$box}"`,
    steps: `
      quiet up -d
      inside a 'echo kept >/tmp/f'
      inside b 'echo kept >/tmp/f'
      quiet up -d --force-recreate --no-deps a
      inside a 'cat /tmp/f || echo fresh'
      inside b 'cat /tmp/f'`,
    expected: "fresh kept",
  },
  {
    name: "reload-by-signal",
    setup: String
      .raw`services "app: {$box, command: [sh, -c, 'trap \"echo reloaded >/tmp/r\" HUP; while :; do sleep 0.2; done']}"`,
    steps: `
      quiet up -d
      sleep 1
      quiet kill -s HUP app
      sleep 2
      inside app 'cat /tmp/r'`,
    expected: "reloaded",
  },
  {
    name: "copy-in-and-out",
    setup: `services "app: {$box}"`,
    steps: `
      quiet up -d
      echo a >f
      quiet cp f app:/tmp/
      quiet cp app:/tmp/f g
      cat g`,
    expected: "a",
  },
  {
    name: "detached-job",
    setup: `services "app: {$box}"`,
    steps: `
      quiet up -d
      quiet exec -d app sh -c 'echo ran >/tmp/f'
      sleep 2
      inside app 'cat /tmp/f'`,
    expected: "ran",
  },
  {
    name: "group-add",
    setup: `services "app: {$box, user: '1000:1000', group_add: ['107']}"`,
    steps: `
      quiet up -d
      inside app 'id -G' | grep -c 107`,
    expected: "1",
  },
  {
    name: "stop-one-for-repair",
    setup: `services "db: {$box, volumes: ['data:/d']}" 'volumes: {data: {}}'`,
    steps: `
      quiet up -d
      quiet stop db
      quiet run --rm --no-deps --entrypoint sh db -c 'echo fixed >/d/f'
      runs db
      quiet start db
      inside db 'cat /d/f'`,
    expected: "no fixed",
  },
  {
    name: "down-one",
    setup: `services "a: {$box}, b: {$box}"`,
    steps: `
      quiet up -d
      quiet down a
      runs a
      runs b`,
    expected: "no yes",
  },
  {
    name: "printed-config",
    setup: String.raw`
      printf '%s\n' "A='a\$b'" B=0440 >app.env
      echo key >key
      services "db: {$box, networks: [back]}, app: {$box, env_file: app.env, depends_on: [db], secrets: [key],
        volumes: ['./key:/key:ro,z', 'data:/d', /scratch]}" $'volumes: {data: }\nnetworks: {back: }\nsecrets: {key: {file: key}}'`,
    steps: `
      compose config >whole.yaml
      compose config --format json >whole.json
      for file in whole.*; do diff <(docker compose config) <(docker compose -f "$file" config); done
      quiet -f whole.yaml up -d
      inside app 'echo $A $B; cat /key'`,
    expected: "a$b 0440 key",
  },
  {
    name: "job-in-the-background",
    setup: `services "app: {$box, group_add: ['107'], dns_search: a.test}"`,
    steps: `
      id=$(compose run -d --entrypoint 'sh -c' app 'grep -o a.test /etc/resolv.conf; sleep 1d')
      $TOOL exec -u 5:5 "$id" id -G
      compose ps -q | wc -l
      $TOOL logs "$id"
      $TOOL rm -f "$id" >&2`,
    expected: "5 107 0 a.test",
  },
  {
    name: "copy-to-replicas",
    setup: `services "app: {$box, scale: 2}"`,
    steps: `
      quiet up -d
      echo a >f
      quiet cp f app:/tmp/
      for id in $(compose ps -q app); do $TOOL exec "$id" cat /tmp/f; done`,
    expected: "a a",
  },
];
