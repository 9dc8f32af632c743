/** What people do with the files of their projects. */

import type { Runbook } from "./runbook.ts";

export const FILE_RUNBOOKS: readonly Runbook[] = [
  {
    name: "export-to-folder",
    setup: `
      mkdir export
      services "app: {$box, volumes: ['./export:/export']}"`,
    steps: `
      quiet up -d
      inside app 'echo rows >/export/dump'
      cat export/dump`,
    expected: "rows",
  },
  {
    name: "drop-a-file",
    setup: `
      mkdir inbox
      services "app: {$box, volumes: ['./inbox:/inbox']}"`,
    steps: `
      quiet up -d
      echo scan >inbox/a
      inside app 'cat /inbox/a'`,
    expected: "scan",
  },
  {
    name: "generate-then-edit",
    setup: `services "app: {$box, volumes: ['./data:/data']}"`,
    steps: `
      quiet run --rm app sh -c 'echo generated >/data/conf'
      echo edited >>data/conf
      quiet up -d
      inside app 'cat /data/conf'`,
    expected: "generated edited",
  },
  {
    name: "edit-and-restart",
    setup: `
      echo old >app.conf
      services "app: {$box, volumes: ['./app.conf:/app.conf:ro']}"`,
    steps: `
      quiet up -d
      echo new >app.conf
      quiet restart app
      inside app 'cat /app.conf'`,
    expected: "new",
  },
  {
    name: "edit-and-reload",
    setup: `
      mkdir conf
      echo old >conf/a
      services "app: {$box, volumes: ['./conf:/conf:ro']}"`,
    steps: `
      quiet up -d
      echo new >conf/a
      inside app 'cat /conf/a'`,
    expected: "new",
  },
  {
    name: "set-data-aside",
    setup: `
      mkdir db
      services "db: {$box, volumes: ['./db:/data']}"`,
    steps: `
      quiet up -d
      inside db 'echo v15 >/data/version'
      quiet down
      mv db db.old
      quiet up -d
      inside db 'cat /data/version || echo empty'
      cat db.old/version`,
    expected: "empty v15",
  },
  {
    name: "start-over",
    setup: `
      mkdir db
      services "db: {$box, volumes: ['./db:/data']}"`,
    steps: `
      quiet up -d
      inside db 'echo old >/data/t'
      quiet down -v
      rm -rf db
      quiet up -d
      inside db 'cat /data/t || echo empty'`,
    expected: "empty",
  },
  {
    name: "cold-backup",
    setup: `
      mkdir db
      services "db: {$box, volumes: ['./db:/data']}"`,
    steps: `
      quiet up -d
      inside db 'echo monday >/data/t'
      quiet stop
      tar cf b.tar db
      quiet start
      inside db 'echo tuesday >/data/t'
      quiet down
      rm -rf db
      tar xf b.tar
      quiet up -d
      inside db 'cat /data/t'`,
    expected: "monday",
  },
  {
    name: "project-as-mount",
    setup: `services "app: {$box, volumes: ['.:/app']}"`,
    steps: `
      quiet up -d
      inside app 'echo made >/app/migration'
      cat migration`,
    expected: "made",
  },
  {
    name: "run-with-folder",
    setup: `
      mkdir backup
      services "db: {$box, volumes: ['data:/data']}" 'volumes: {data: {}}'`,
    steps: `
      quiet up -d
      inside db 'echo rows >/data/t'
      quiet run --rm -v "$PWD/backup:/backup" db sh -c 'cat /data/t >/backup/t'
      cat backup/t`,
    expected: "rows",
  },
  {
    name: "folder-of-a-group",
    setup: `
      mkdir data
      services "app: {$box, volumes: ['./data:/data']}"`,
    steps: `
      quiet up -d
      inside app 'mkdir /data/repos; chmod 2770 /data/repos; stat -c %a /data/repos'`,
    expected: "2770",
  },
];
