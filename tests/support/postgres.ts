import { existsSync, readdirSync } from "node:fs";
import { debianLayer, fetchedLayer } from "./debian_layer.ts";
import { busyboxImage, type TestImage } from "./images.ts";

const INSTALLED = "/usr/lib/postgresql";
/** Newest major version on this machine. */
const VERSION = existsSync(INSTALLED) ? Math.max(...readdirSync(INSTALLED).map(Number)) : "none";
/** Directory of PostgreSQL's programs, on this machine and in the image. */
export const PROGRAMS = `${INSTALLED}/${VERSION}/bin`;
const LIBRARIES = `${INSTALLED}/${VERSION}/lib`;
const DATA = "/var/lib/postgresql/data";
const UID = 999;
/** The suite of Debian that has each major version. */
const SUITES = { 15: "bookworm", 17: "trixie" };

/** Entrypoint: starts as root, initializes an empty data directory, and continues as user postgres. Or runs `psql`. */
const START = `#!/bin/sh
set -e
[ "$1" != psql ] || exec "$@"
as_postgres() { exec /usr/bin/setpriv --reuid=${UID} --regid=${UID} --init-groups "$@"; }
mkdir -p ${DATA}
chown ${UID}:${UID} ${DATA}
chmod 700 ${DATA}
if [ ! -s ${DATA}/PG_VERSION ]; then
  (as_postgres initdb -D ${DATA} --no-locale --encoding=UTF8 --auth=trust --username=postgres)
  echo 'host all all all trust' | dd conv=fsync status=none >>${DATA}/pg_hba.conf
fi
as_postgres postgres -D ${DATA} -c listen_addresses='*' -c unix_socket_directories=/tmp "$@"
`;

/**
 * Returns an image of PostgreSQL from this machine's package `postgresql`. Like the official image it
 * runs as user postgres, stores the database in a declared volume, and is stopped with SIGINT. `programs` are further ones of PostgreSQL.
 */
export async function postgresImage(programs: readonly string[] = []): Promise<TestImage> {
  const objects = ["amcheck", "dict_snowball", "plpgsql", "libpqwalreceiver"].map((name) =>
    `${LIBRARIES}/${name}.so`
  );
  const layer = await debianLayer({
    programs: [
      ...["postgres", "initdb", "psql", "pgbench", ...programs].map((name) => `${PROGRAMS}/${name}`),
      ...objects,
      "/usr/bin/setpriv",
    ],
    files: [`/usr/share/postgresql/${VERSION}`, "/usr/share/zoneinfo/Etc"],
  });
  return imageOf(layer, { version: VERSION });
}

/** Like {@linkcode postgresImage}, but downloads this major version with all its programs. `env` tells two images of a version apart. */
export async function postgresImageOf(version: keyof typeof SUITES, env: string[] = []): Promise<TestImage> {
  return imageOf(await fetchedLayer("postgres.sh", [SUITES[version], `${version}`]), { version, env });
}

function imageOf(
  layer: Uint8Array<ArrayBuffer>,
  { version, env = [] }: { version: number | string; env?: string[] },
): TestImage {
  const users = (root: string, postgres: string) => ({
    content: `root:x:0:${root}\npostgres:x:${UID}:${postgres}\n`,
  });
  return busyboxImage({
    compression: "none",
    layers: [layer, {
      "bin/start-postgres": { content: START, mode: 0o755 },
      "etc/passwd": users("0:root:/root:/bin/sh", `${UID}::/var/lib/postgresql:/bin/sh`),
      "etc/group": users("", ""),
      "var/lib/postgresql": { dir: true, uid: UID, gid: UID },
    }],
    config: {
      Entrypoint: ["/bin/start-postgres"],
      Cmd: [],
      Env: [`PATH=${INSTALLED}/${version}/bin:/usr/bin:/bin`, "PGHOST=/tmp", "PGUSER=postgres", ...env],
      ExposedPorts: { "5432/tcp": {} },
      StopSignal: "SIGINT",
      Volumes: { [DATA]: {} },
    },
  });
}
