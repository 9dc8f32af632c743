import { control, docker, type Peer, type Row, type Subject, via } from "../row.ts";
import { CHEAPEST_CALL, CHEAPEST_DASHBOARD_CALL } from "./controls.ts";

const ALL_SERVICES = 'has_many "$N" "s[0-9]+-$SET"';
const ALL_VOLUMES = 'has_many "$N" "v[0-9]+-$SET"';
const ALL_CONTAINERS = `has_many "$N" '"(id|Id|ID|workloadId)": ?"[^"]+"'`;
const NAMES_PROJECT = 'has "$SET"';
const NAMES_IMAGE = "has bench/box";
const PS = { run: "compose ps", check: ALL_SERVICES };
const BESIDE_PS = control("`ps`", PS);
const NEAR_PS = { beside: BESIDE_PS, target: 1.3, targetSize: "usual" } as const;
const FIRST = "$SET-s1-$SET-1";
const EVENTS = 'socket "/events?since=$(<began)&until=$((EPOCHSECONDS - 1))"';

const besideSocket = (path: string, check?: string): Peer =>
  docker({ run: `socket "${path}"`, ...check && { check } });

const COMMANDS: Row[] = [
  { name: "ps", ...PS, beside: docker() },
  { name: "inspect", run: 'cli inspect "s1-$SET"', check: NAMES_IMAGE, ...NEAR_PS },
  {
    name: "events",
    run: "cli events --since 1h --until 0s",
    check: ALL_SERVICES,
    ...NEAR_PS,
  },
  { name: "volume-list", run: "cli volume list", check: ALL_VOLUMES, ...NEAR_PS },
  { name: "list", run: "cli list", check: ALL_SERVICES, beside: docker({ run: "cli ps" }) },
  { name: "apps", run: "compose ls", check: NAMES_PROJECT, beside: docker() },
  { name: "stats", run: "cli stats --no-stream", check: ALL_SERVICES, beside: docker() },
  { name: "logs-of-all", run: "compose logs", check: ALL_SERVICES, beside: docker() },
  { name: "image-list", run: "cli image list", check: NAMES_IMAGE, beside: docker() },
  { name: "node-info", run: "cli node info", check: "has n1", beside: docker({ run: "cli info" }) },
  // It fails, because the volumes have no backups.
  { name: "check", run: "cli check || true", check: NAMES_PROJECT, beside: BESIDE_PS },
  { name: "usage", run: "cli usage", check: NAMES_PROJECT, beside: BESIDE_PS },
  {
    name: "usage-export",
    run: 'cli usage --export "$ID"',
    check: 'cli proof verify "./$ID"',
    beside: BESIDE_PS,
  },
  { name: "proof-verify", run: 'cli proof verify "$SET/s1-$SET"', check: "has VALID", beside: BESIDE_PS },
  {
    name: "proof-export",
    run: 'cli proof export "$SET/s1-$SET"',
    check: 'cli proof verify "$OUT"',
    beside: BESIDE_PS,
  },
  { name: "policy-explain", run: 'cli policy explain --image "$IMAGE"', check: "has n1", beside: BESIDE_PS },
  {
    name: "checkout",
    run: 'cli checkout "$SET" "$ID"',
    check: 'cmp compose.yaml "$ID"/compose.yaml',
    beside: BESIDE_PS,
  },
];

const CALLS: Row[] = [
  { name: "list-json", run: "http /list", check: ALL_CONTAINERS, beside: besideSocket("/containers/json") },
  {
    name: "apps-json",
    run: "api AppService/List",
    check: ALL_SERVICES,
    beside: besideSocket("/containers/json"),
  },
  {
    name: "inspect-json",
    run: `api WorkloadService/Inspect "{\\"id\\": \\"$SET/s1-$SET\\"}"`,
    check: NAMES_IMAGE,
    beside: besideSocket(`/containers/${FIRST}/json`),
  },
  {
    name: "events-json",
    run: "api HistoryService/ListEvents",
    check: ALL_SERVICES,
    beside: docker({ run: EVENTS }),
  },
  { name: "check-json", run: "api LossService/Check", check: NAMES_PROJECT, beside: CHEAPEST_CALL },
  // The control of the row above: checking one application needs no test network.
  {
    name: "check-app-json",
    run: `api LossService/Check "{\\"application\\": \\"$SET\\"}"`,
    check: NAMES_PROJECT,
    beside: CHEAPEST_CALL,
  },
  { name: "usage-json", run: "api UsageService/Get", check: NAMES_PROJECT, beside: CHEAPEST_CALL },
  {
    name: "proof-export-json",
    run: `api ProofService/Export "{\\"id\\": \\"$SET/s1-$SET\\"}"`,
    check: 'decode file; cli proof verify "$OUT"',
    beside: CHEAPEST_CALL,
  },
  {
    name: "stats-json",
    run: "api StatsService/Read",
    check: ALL_CONTAINERS,
    beside: docker({
      run: 'socket "/containers/$SET-s[1-$N]-$SET-1/stats?stream=0&one-shot=1"',
      check: `has_many "$N" '"read":"[^"]+'`,
    }),
  },
  { name: "metrics", run: "http /metrics", check: ALL_SERVICES, beside: CHEAPEST_CALL },
  { name: "openapi", run: "http /openapi.json", check: "has AppService/Deploy", beside: CHEAPEST_CALL },
];

const SOCKET_REQUESTS: Row[] = [
  { name: "containers-socket", run: "socket /containers/json", check: ALL_SERVICES, beside: docker() },
  {
    name: "inspect-all-socket",
    run: 'socket "/containers/$SET-s[1-$N]-$SET-1/json"',
    check: ALL_SERVICES,
    beside: docker(),
  },
  {
    name: "stats-all-socket",
    run: 'socket "/containers/$SET-s[1-$N]-$SET-1/stats?stream=0" --parallel',
    check: ALL_SERVICES,
    beside: docker(),
  },
  { name: "networks-socket", run: "socket /networks", check: NAMES_PROJECT, beside: docker() },
  { name: "info-socket", run: "socket /info", check: "has ContainersRunning", beside: docker() },
];

const DASHBOARD_CALLS: Row[] = [
  {
    name: "start-page",
    run: `dashboard 'DashboardService/Watch?until=nowMs'`,
    check: ALL_SERVICES,
    beside: besideSocket("/containers/json"),
  },
  {
    name: "application-page",
    run: `dashboard AppService/List "{\\"application\\": \\"$SET\\"}"`,
    check: ALL_SERVICES,
    beside: besideSocket("/containers/json"),
  },
  {
    name: "events-page",
    run: "dashboard HistoryService/ListEvents",
    check: ALL_SERVICES,
    beside: docker({ run: EVENTS }),
  },
  {
    name: "findings-panel",
    run: "dashboard LossService/ListFindings",
    check: NAMES_PROJECT,
    beside: CHEAPEST_DASHBOARD_CALL,
  },
  {
    name: "forecasts-panel",
    run: "dashboard LossService/ListForecasts",
    check: NAMES_PROJECT,
    beside: CHEAPEST_DASHBOARD_CALL,
  },
  {
    name: "usage-panel",
    run: "dashboard UsageService/Get",
    check: NAMES_PROJECT,
    beside: CHEAPEST_DASHBOARD_CALL,
  },
  {
    name: "removal-preview",
    run: `dashboard PreviewService/Remove "{\\"application\\": \\"$SET\\", \\"removeVolumes\\": true}"`,
    check: NAMES_PROJECT,
    beside: CHEAPEST_DASHBOARD_CALL,
  },
];

/** Questions about a running project, in which each service has a volume. */
export const STATUS: Subject = {
  name: "status",
  size: 3,
  unit: "services",
  setUp: `echo $((EPOCHSECONDS - 1)) >began
    {
      echo 'reader: volumes: ["/var/run/docker.sock:/var/run/docker.sock"]'
      for each in $(seq "$N"); do
        echo "s$each-$SET: volumes: ['v$each-$SET:/data'], command: [sh, -c, 'echo started; exec /bin/start']"
      done
    } | project
    { echo volumes:; seq -f "  v%g-$SET:" "$N"; } >>compose.yaml
    up
    find_socket
    sleep 2`,
  tearDown: "compose down --volumes",
  rows: [
    ...COMMANDS,
    ...via("JSON", CALLS),
    ...via("socket", SOCKET_REQUESTS),
    ...via("dashboard", DASHBOARD_CALLS),
  ],
};
