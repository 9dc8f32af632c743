import { fileURLToPath } from "node:url";
import { TAR_RECORD_SIZE } from "../../../../runtime/lib/chunks.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { V8_FLAGS } from "../../../e2e/support/deno_args.ts";
import { docker, type Subject } from "../row.ts";

/** Reads its input, and prints the number of MiB. BusyBox's `wc` would cost more than the stream. */
const SINK = "sh -c 'dd of=/dev/null bs=1M iflag=fullblock 2>&1'";
const SINK_HAS_ALL = 'has "^$N\\+0 records in"';
const OUTPUT_IS_DATA = 'cmp data "$OUT"';
const COPY_IS_DATA =
  `same "$(compose exec -T box sh -c 'md5sum </tmp/copy; rm /tmp/copy')" "$(md5sum <data)"`;
const PACK = `tar -c ${TAR_RECORD_SIZE} --transform=s/data/copy/ data`;
const UNPACK = `tar -x ${TAR_RECORD_SIZE}`;
const RELAY_SCRIPT = fileURLToPath(import.meta.resolve("../bare_relay.ts"));
/** Runs the command that follows. The rows named `bare-…` show what Deno's HTTP/2 costs alone. */
const RELAY = commandLine`${Deno.execPath()} run -A --no-config ${V8_FLAGS} ${RELAY_SCRIPT}`;

/** One large file on its way into and out of a container. */
export const STREAMS: Subject = {
  name: "streams",
  size: 20,
  unit: "MiB",
  setUp: `random "$N"M >data
    echo 'box: hostname: box' | project
    sed -i 's/64m/512m/' compose.yaml
    up
    compose cp data box:/www/data`,
  tearDown: "compose down",
  rows: [
    {
      name: "exec-input",
      run: `compose exec -T box ${SINK} <data`,
      check: SINK_HAS_ALL,
      beside: docker(),
      target: 1.5,
    },
    {
      name: "run-input",
      run: `compose run --rm -T box ${SINK} <data`,
      check: SINK_HAS_ALL,
      beside: docker(),
      target: 1.5,
    },
    {
      name: "exec-output",
      run: "compose exec -T box cat /www/data",
      check: OUTPUT_IS_DATA,
      beside: docker(),
      target: 1.5,
    },
    {
      name: "cp-in",
      run: "compose cp data box:/tmp/copy",
      check: COPY_IS_DATA,
      beside: docker(),
      target: 1.5,
    },
    {
      name: "cp-out",
      run: "compose cp box:/www/data copy",
      check: "cmp data copy; rm copy",
      beside: docker(),
      target: 1.5,
    },
    {
      name: "bare-exec-input",
      run: `${RELAY} ${SINK} <data`,
      check: SINK_HAS_ALL,
      beside: docker({ run: `compose exec -T box ${SINK} <data` }),
    },
    {
      name: "bare-exec-output",
      run: `${RELAY} cat data </dev/null`,
      check: OUTPUT_IS_DATA,
      beside: docker({ run: "compose exec -T box cat /www/data" }),
    },
    {
      name: "bare-cp-in",
      run: `${PACK} | ${RELAY} ${UNPACK}`,
      check: "cmp data copy; rm copy",
      beside: docker({ run: "compose cp data box:/tmp/copy", check: COPY_IS_DATA }),
    },
    {
      name: "bare-cp-out",
      run: `${RELAY} ${PACK} </dev/null | ${UNPACK}`,
      check: "cmp data copy; rm copy",
      beside: docker({ run: "compose cp box:/www/data copy" }),
    },
    {
      name: "port-forward",
      run: `exec 3< <(exec "$PROGRAM" port-forward box 9000:8080 2>&1)
        read -r <&3
        curl -sS --fail http://127.0.0.1:9000/data
        kill $!
        cat <&3 >/dev/null`,
      check: OUTPUT_IS_DATA,
      // Docker's users forward a port with a relay in the container.
      beside: docker({
        run: "compose exec -T box wget -qO- http://127.0.0.1:8080/data",
      }),
      target: 1.5,
    },
    {
      name: "file-put",
      via: "JSON",
      run: 'http "/files?id=$SET/box&path=/tmp/copy" --upload-file data',
      check: COPY_IS_DATA,
      beside: docker({
        prepare: "find_socket; tar -cf data.tar --transform=s/data/copy/ data",
        run: 'socket "/containers/$SET-box-1/archive?path=/tmp" --upload-file data.tar',
      }),
    },
    {
      name: "file-get",
      via: "JSON",
      run: 'http "/files?id=$SET/box&path=/www/data"',
      check: OUTPUT_IS_DATA,
      beside: docker({
        prepare: "find_socket",
        run: 'socket "/containers/$SET-box-1/archive?path=/www/data"',
        check: 'tar -xOf "$OUT" | cmp data',
      }),
    },
  ],
};
