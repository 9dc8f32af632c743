/** The files and images of a machine with WordPress, a proxy in front of it, and a gallery that reads its uploads. */
import { debianLayer, packagesLayer } from "../../support/debian_layer.ts";
import type { TestDocker } from "../../support/docker.ts";
import { busyboxImage } from "../../support/images.ts";
import { CONTENT, wordPressImages } from "./project.ts";

const EDGE = "networks: { edge: { external: true } }";

const BLOG = `
services:
  wordpress:
    image: debian-wordpress:6
    restart: always
    env_file: .env
    networks: [default, edge]
    volumes: ["/srv/uploads:${CONTENT}/uploads", "./plugins:${CONTENT}/mu-plugins:ro"]
    depends_on: [db]
  cron:
    image: tools:1
    restart: always
    init: true
    command: sidecar
    volumes: ["/srv/uploads:/uploads", "./state:/state", "./crontab:/etc/crontabs/root:ro"]
  db:
    image: debian-mariadb:10
    restart: always
    environment: { DB_PASSWORD: "\${DB_PASSWORD}" }
    volumes: ["./db:/var/lib/mysql"]
${EDGE}`;

const PROXY = `
services:
  caddy:
    image: debian-caddy:2
    restart: always
    ports: ["80:80"]
    networks: [edge]
    volumes: ["./conf:/etc/caddy:ro", "data:/data"]
volumes: { data: }
${EDGE}`;

const GALLERY = `
services:
  gallery:
    image: tools:1
    restart: always
    networks: [edge]
    volumes: ["/srv/uploads:/www:ro", "./thumbnails:/thumbnails"]
${EDGE}`;

const CADDYFILE = `:80 {
	log {
		output file /data/access.log
	}
	respond /motto none
	handle_path /gallery/* {
		reverse_proxy gallery:8080
	}
	reverse_proxy blog-wordpress-1:80
}
`;

/** Runs cron, and keeps writing to a database whose newest rows are only in its write-ahead log. */
const SIDECAR = /* sh */ `#!/bin/sh -e
crond -c /etc/crontabs
{
  echo 'pragma journal_mode = wal; create table if not exists notes (word); create table if not exists ticks (at);'
  while sleep 1; do echo 'insert into ticks values (datetime());'; done
} | sqlite3 -cmd '.timeout 60000' /state/jobs.db
`;

/** The projects, owners of folders before their readers. */
export const PROJECTS = ["blog", "proxy", "gallery"];

/** Texts by their paths in /srv. */
export const FILES = {
  "blog/compose.yaml": BLOG,
  "blog/.env": "DB_PASSWORD=example\n",
  "blog/.gitignore": ".env\n/db\n/state\n",
  "blog/crontab": "* * * * * wget -qO- http://wordpress/wp-cron.php && du -s /uploads >>/state/cron.log\n",
  "blog/plugins/release.php": "<?php\n",
  "proxy/compose.yaml": PROXY,
  "proxy/conf/Caddyfile": CADDYFILE,
  "gallery/compose.yaml": GALLERY,
  "gallery/thumbnails/first": "small\n",
};

/** Gives Docker the images, which users pull, and the network that the projects share. */
export async function prepareDocker(docker: TestDocker): Promise<void> {
  const Env = ["PATH=/usr/bin:/bin"];
  const images = {
    ...await wordPressImages(),
    "debian-caddy:2": busyboxImage({
      compression: "none",
      layers: [await packagesLayer("caddy")],
      config: {
        Env,
        Cmd: ["caddy", "run", "--config", "/etc/caddy/Caddyfile"],
        ExposedPorts: { "80/tcp": {} },
      },
    }),
    "tools:1": busyboxImage({
      layers: [await debianLayer({ programs: ["/usr/bin/sqlite3"] }), {
        "bin/sidecar": { content: SIDECAR, mode: 0o755 },
      }],
      config: { Env },
    }),
  };
  for (const [name, image] of Object.entries(images)) await docker.load(image, name);
  await docker.ok("network", "create", "edge");
}
