/**
 * How five widely used projects are installed, upgraded, backed up and restored, with the commands and flags of their manuals and scripts.
 * BusyBox stands in for their programs, and a variable or a file of a build for their version. No registry is asked.
 */

import type { Runbook } from "./runbook.ts";

export const MANUAL_RUNBOOKS: readonly Runbook[] = [
  {
    // Its manual starts the database alone with `create` and `docker start`. Hypercore refuses the first, and advises `up --no-deps`.
    name: "immich",
    setup: String.raw`
      printf 'VERSION=v1\nPHOTOS=./library\nTABLES=./postgres\n' >.env
      all="$box, pull_policy: never, restart: always"
      services "server: {$all, env_file: .env, depends_on: [database], volumes: ['\$PHOTOS:/photos', 'models:/models']},
        database: {$all, volumes: ['\$TABLES:/tables']}" 'volumes: {models: }'`,
    steps: `
      # Install.
      quiet up -d
      inside server 'echo photo >/photos/a'
      inside database 'echo album >/tables/a'
      # Upgrade.
      sed -i s/v1/v2/ .env
      quiet pull
      quiet up -d
      # Back up.
      quiet stop server
      compose exec -t database cat /tables/a | gzip >dump.gz
      tar cf library.tar library
      quiet start server
      # Restore.
      quiet down -v
      rm -rf postgres library
      tar xf library.tar
      quiet up -d --no-deps database
      gunzip <dump.gz | inside database 'cat >>/tables/a'
      runs server
      quiet up -d
      inside server 'echo $VERSION; cat /photos/a'
      inside database 'cat /tables/a'`,
    expected: "no v2 photo album",
  },
  {
    name: "paperless-ngx",
    setup: String.raw`
      echo v1 >version
      printf 'FROM test/box:1\nCOPY version /\n' >Dockerfile
      services "broker: {$box, pull_policy: never},
        webserver: {build: ., depends_on: [broker], volumes: ['media:/media', './export:/export']}" 'volumes: {media: }'`,
    steps: `
      # Install.
      quiet pull
      quiet run --rm webserver sh -c 'echo admin >/media/users'
      quiet up -d
      # Upgrade.
      quiet down
      echo v2 >version
      quiet build
      quiet up -d
      # Back up.
      inside webserver 'cat /media/users >/export/manifest'
      cat export/manifest
      # Restore into a new installation.
      quiet down
      quiet down -v
      quiet up -d
      inside webserver 'cat /export/manifest >>/media/users; cat /version /media/users'`,
    expected: "admin v2 admin",
  },
  {
    name: "sentry",
    setup: String.raw`
      mkdir sentry cron
      echo v1 >sentry/version
      printf 'FROM test/box:1\nCOPY version /\n' >sentry/Dockerfile
      printf 'ARG BASE\nFROM $BASE\nARG PROXY\nENV PROXY=$PROXY\n' >cron/Dockerfile
      services "web: {image: local-$TOOL, build: sentry, pull_policy: never, volumes: ['data:/data', './sentry:/settings']},
        clean_up: {build: {context: cron, args: {BASE: local-$TOOL}}, volumes: [/scratch]},
        nginx: {$box, pull_policy: never, depends_on: [web]}" 'volumes: {data: }'`,
    steps: `
      install() {
        quiet --ansi never pull --ignore-pull-failures
        for service in web $(compose config --services); do quiet build --build-arg PROXY=proxy "$service"; done
        quiet run --rm web sh -c 'cat /version >>/data/schema'
        quiet up --wait --remove-orphans $(compose config --services)
      }
      # Install.
      quiet version --short
      quiet down -t 1 --rmi local --remove-orphans
      install
      inside clean_up 'echo old >/scratch/old'
      # Upgrade, while the proxy runs.
      echo v2 >sentry/version
      quiet rm -fsv $(compose config --services | grep -v nginx)
      compose ps --services
      install
      inside clean_up 'ls /scratch; echo $PROXY; cat /version'
      # Back up.
      quiet run -v "$PWD/sentry:/backup" --rm -T -e LEVEL=low web sh -c 'cat /data/schema >/backup/all'
      # Restore after a reset.
      quiet down --volumes --remove-orphans --rmi local
      quiet run --rm -T web sh -c 'cat /settings/all >>/data/schema'
      quiet up --wait
      inside web 'cat /data/schema'
      inside clean_up 'echo "[$PROXY]"'`,
    expected: "nginx proxy v2 v1 v2 []",
  },
  {
    name: "zulip",
    setup: `
      services "database: {$box, pull_policy: never, environment: {VERSION: v1}, volumes: ['tables:/tables']},
        zulip: {$box, pull_policy: never, depends_on: [database], volumes: ['zulip:/data']}" 'volumes: {tables: , zulip: }'`,
    steps: `
      # Install.
      quiet pull
      quiet run --rm zulip mkdir /data/backups
      quiet up zulip --wait
      echo key >key
      quiet cp key zulip:/data/key
      quiet restart zulip
      # Upgrade the database.
      compose ps --filter status=running --services | grep zulip
      quiet stop zulip
      quiet rm --force --stop database
      sed -i s/v1/v2/ compose.yaml
      quiet up --wait database
      runs zulip
      quiet up -d --wait
      # Back up.
      inside database 'echo $VERSION' | inside zulip 'cat >/data/backups/dump'
      quiet cp zulip:/data/backups/ ./backups/
      cat backups/dump
      quiet run --rm -v zulip:/data -v "$PWD:/backup" zulip busybox tar cf /backup/all.tar -C /data .
      # Restore.
      quiet down -v
      quiet run --rm --no-deps -v zulip:/data -v "$PWD:/backup" zulip busybox tar xf /backup/all.tar -C /data
      quiet up -d
      inside zulip 'cat /data/key /data/backups/dump'`,
    expected: "zulip no v2 key v2",
  },
  {
    name: "cookiecutter-django",
    setup: String.raw`
      printf 'FROM test/box:1\nENV VERSION=v1\n' >Dockerfile
      services "postgres: {build: ., volumes: ['tables:/tables', 'backups:/backups']},
        django: {$box, depends_on: [postgres]}" 'volumes: {tables: , backups: }'
      mv compose.yaml production.yml
      export COMPOSE_FILE=production.yml`,
    steps: `
      # Install.
      quiet build
      quiet up -d --scale django=2
      quiet run --rm django true
      compose ps -q django | wc -l
      inside postgres 'echo rows >/tables/a'
      # Back up.
      quiet down
      quiet up -d postgres
      quiet run --rm postgres sh -c 'cat /tables/a >/backups/dump'
      $TOOL cp "$(compose ps -q postgres):/backups" ./backups
      cat backups/dump
      # Upgrade the database, and restore.
      quiet down
      $TOOL volume rm "$(basename "$PWD")_tables" >&2
      sed -i s/v1/v2/ Dockerfile
      quiet build postgres
      quiet up -d postgres
      quiet run --rm postgres sh -c 'cat /backups/dump >>/tables/a'
      quiet up -d
      inside postgres 'echo $VERSION; cat /tables/a'`,
    expected: "2 rows v2 rows",
  },
];
