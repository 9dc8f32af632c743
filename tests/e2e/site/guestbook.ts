import { debianLayer } from "../../support/debian_layer.ts";
import { busyboxImage, type TestImage } from "../../support/images.ts";
import { postgresImage, PROGRAMS } from "../../support/postgres.ts";
import { UPLOADS, WEB_USER } from "./machines.ts";

/** A Compose file as its author wrote it for Docker. */
export const COMPOSE = `
services:
  web:
    image: site-web:1
    restart: unless-stopped
    ports: ["80:8080"]
    volumes: ["${UPLOADS}:/uploads"]
    depends_on:
      db: { condition: service_healthy }
  db:
    image: postgres:17
    restart: unless-stopped
    volumes: ["pg:/var/lib/postgresql/data"]
    healthcheck:
      test: psql -h 127.0.0.1 -c 'create table if not exists posts (id int primary key)'
      interval: 2s
      start_period: 2m
volumes:
  pg:
`;

/** `/cgi-bin/post?ID` syncs the request's body to a file, commits a row, and only then answers with the id. */
const POST = `#!/bin/sh
set -e
head -c "$CONTENT_LENGTH" >"/uploads/$QUERY_STRING"
sync "/uploads/$QUERY_STRING" /uploads
psql -qc "insert into posts values ($QUERY_STRING)"
printf 'Content-Type: text/plain\\n\\n%s' "$QUERY_STRING"
`;

/** `/cgi-bin/all` answers with a line "row ID" for each row, a line "MD5  ID" for each upload, and "end". */
const ALL = `#!/bin/sh
set -e
printf 'Content-Type: text/plain\\n\\n'
psql -Atc "select 'row ' || id from posts"
cd /uploads
ls | xargs -r md5sum
echo end
`;

/** Returns the images of {@linkcode COMPOSE} by their names. The web server is not root, so it needs the owner of its folder. */
export async function siteImages(): Promise<Record<string, TestImage>> {
  const web = busyboxImage({
    compression: "none",
    layers: [await debianLayer({ programs: [`${PROGRAMS}/psql`] }), {
      "www/cgi-bin/post": { content: POST, mode: 0o755 },
      "www/cgi-bin/all": { content: ALL, mode: 0o755 },
    }],
    config: {
      Cmd: ["httpd", "-f", "-p", "8080", "-h", "/www"],
      Env: [`PATH=${PROGRAMS}:/bin`, "PGHOST=db", "PGUSER=postgres", "PGCONNECT_TIMEOUT=2"],
      User: `${WEB_USER}`,
      StopSignal: "SIGKILL",
    },
  });
  return { "site-web:1": web, "postgres:17": await postgresImage() };
}
