#!/bin/sh
# Entrypoint of the image example/postgres: creates the database at the first start, and continues as the user service.
set -e
data=/var/lib/postgresql/data
mkdir -p "$data"
chown service:service "$data"
chmod 700 "$data"
as_service() { exec su -- service -c 'exec "$0" "$@"' "$@"; }
if [ ! -s "$data/PG_VERSION" ]; then
  echo "$POSTGRES_PASSWORD" >/tmp/password
  chown service /tmp/password
  (as_service initdb -D "$data" --no-locale --encoding=UTF8 --auth=scram-sha-256 --username=postgres --pwfile=/tmp/password)
  rm /tmp/password
  echo "host all all all scram-sha-256" >>"$data/pg_hba.conf"
  sync "$data/pg_hba.conf" # otherwise a failover in the next seconds would lose the line
fi
as_service postgres -D "$data" -c "listen_addresses=*" -c unix_socket_directories=/tmp
