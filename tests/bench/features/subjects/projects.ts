import { docker, type Subject } from "../row.ts";

/** As in Compose. By default the old replicas would stop only after the command. */
export const STOP_FIRST = "deploy: {update_config: {order: stop-first}}";
/** A single check, without which each update would watch the new replicas for ten seconds. */
export const CHECK =
  "healthcheck: {test: [CMD, sh, -c, exit], interval: 1h, start_period: 1m, start_interval: 1s}";
/** Writes the project. Its services have the round's name in a variable. */
const WRITE =
  `for each in $(seq "$N"); do echo "s$each: environment: {ROUND: $ID}, ${STOP_FIRST}, ${CHECK}"; done | project`;
const RUNNING = "compose ps --quiet --status running | wc -l";
const ALL_RUN = `same "$(${RUNNING})" "$N"`;
const NONE_RUNS = `same "$(${RUNNING})" 0`;
const ALL_ARE_NEW = `${ALL_RUN}; same "$(compose exec -T "s$N" sh -c 'echo $ROUND')" "$ID"`;
/** The start of a container is the time of its first process. */
const STARTED = `compose exec -T "s$N" cut -d ' ' -f 22 /proc/1/stat`;
const RESTART = {
  prepare: `up; ${STARTED} >started`,
  check: `${ALL_RUN}; [ "$(${STARTED})" != "$(<started)" ]`,
};

/** The life of a project. */
export const PROJECTS: Subject = {
  name: "projects",
  size: 2,
  unit: "services",
  setUp: `ID=first; ${WRITE}`,
  tearDown: "compose down",
  rows: [
    { name: "config", run: "compose config", check: `has_many "$N" 's[0-9]+:'`, beside: docker() },
    { name: "up", prepare: `compose down; ${WRITE}`, run: "up", check: ALL_ARE_NEW, beside: docker() },
    {
      name: "up-unchanged",
      prepare: "up; compose ps --quiet >before",
      run: "up",
      check: 'same "$(compose ps --quiet)" "$(<before)"',
      beside: docker(),
    },
    { name: "up-changed", prepare: `up; ${WRITE}`, run: "up", check: ALL_ARE_NEW, beside: docker() },
    {
      name: "rollback",
      prepare: `${WRITE}; up; sed -i "s/ROUND: $ID/ROUND: bad/" compose.yaml; up; ${WRITE}`,
      run: "cli rollback",
      check: ALL_ARE_NEW,
      beside: docker({ run: "up" }),
    },
    {
      name: "deploy-json",
      via: "JSON",
      prepare: `up; ${WRITE}; is_docker || cli deploy --print-request >request`,
      run: "api AppService/Deploy @request",
      check: ALL_ARE_NEW,
      beside: docker({ run: "up" }),
    },
    { name: "restart", ...RESTART, run: "compose restart", beside: docker() },
    {
      name: "restart-button",
      via: "dashboard",
      ...RESTART,
      run: `dashboard 'AppService/Restart?action' "$(json application "$SET" service "s$N")"`,
      beside: docker({ run: 'compose restart "s$N"' }),
    },
    { name: "stop", prepare: "up", run: "compose stop", check: NONE_RUNS, beside: docker() },
    { name: "start", prepare: "compose stop", run: "compose start", check: ALL_RUN, beside: docker() },
    { name: "down", prepare: "up", run: "compose down", check: NONE_RUNS, beside: docker() },
    {
      name: "scale",
      prepare: "compose down; up s1",
      run: 'compose scale "s1=$N"',
      check: ALL_RUN,
      beside: docker(),
    },
  ],
};
