import { docker, type Subject } from "../row.ts";

const ALL_LINES = 'has_many "$N" "$SET-[0-9]+ "';
const NAMES = `'{"names": ["'$SET'"]}'`;
const SOCKET_LOGS = 'socket "/containers/$SET-writer-1/logs?stdout=1"';
/** Starts a container that prints the lines once it has read a line of input, and then exits. */
const WAITING = `options=(--name "$ID" --memory 64m --interactive --restart no "$IMAGE")
  command=(sh -c 'read -r line; cat /lines')
  if is_docker; then cli run --detach "\${options[@]}" "\${command[@]}"; else cli spawn "\${options[@]}" -- "\${command[@]}"; fi
  cli cp lines "$ID:/lines"`;

/** A stored log with lines of about 100 bytes. */
export const LOGS: Subject = {
  name: "logs",
  size: 5_000,
  unit: "lines",
  setUp: `random $((N * 60)) | base64 --wrap=80 | nl -w1 -s ' ' | sed "s/^/$SET-/" >lines
    echo 'writer: volumes: ["/var/run/docker.sock:/var/run/docker.sock"]' | project
    up
    find_socket
    compose cp lines writer:/lines
    compose exec -T writer sh -c 'cat /lines >/proc/1/fd/1'
    is_stored() { compose logs --tail 1 | grep -q "$SET-$N "; }
    await is_stored`,
  tearDown: "compose down",
  rows: [
    { name: "logs", run: "compose logs", check: ALL_LINES, beside: docker() },
    { name: "logs-with-times", run: "compose logs --timestamps", check: ALL_LINES, beside: docker() },
    { name: "logs-tail", run: "compose logs --tail 10", check: 'has "$SET-$N "', beside: docker() },
    {
      name: "attach",
      prepare: WAITING,
      // The input stays open, because Docker's client leaves at its end.
      run: 'cli attach "$ID" < <(echo; exec sleep infinity 2>&-); kill $!',
      check: `${ALL_LINES}; cli rm --force "$ID"`,
      beside: docker(),
    },
    {
      name: "logs-json",
      via: "JSON",
      run: `api LogService/Read ${NAMES}`,
      check: `decode data; ${ALL_LINES}`,
      beside: docker({ run: SOCKET_LOGS, check: ALL_LINES }),
    },
    { name: "logs-socket", via: "socket", run: SOCKET_LOGS, check: ALL_LINES, beside: docker() },
    {
      name: "logs-page",
      via: "dashboard",
      run: `dashboard LogService/Search ${NAMES}`,
      check: 'has_many 500 "$SET-[0-9]+ "',
      beside: docker({ run: 'socket "/containers/$SET-writer-1/logs?stdout=1&tail=500"' }),
    },
    {
      name: "logs-search",
      via: "dashboard",
      run: `dashboard LogService/Search '{"names": ["'$SET'"], "text": "'$SET'-1 "}'`,
      check: 'has "$SET-1 "',
      beside: docker({ run: `${SOCKET_LOGS} | grep -ai "$SET-1 "` }),
    },
    {
      name: "terminal",
      via: "dashboard",
      run: `dashboard TerminalService/Open '{"id": "'$SET'/writer", "args": ["cat", "/lines"], "tty": true}'`,
      check: `decode stdout; ${ALL_LINES}`,
      beside: docker({ run: 'cli exec --tty "$SET-writer-1" cat /lines', check: ALL_LINES }),
    },
  ],
};
