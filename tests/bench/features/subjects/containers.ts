import { control, docker, type Subject } from "../row.ts";

const VARIABLES = "random $((N * 48)) | base64 --wrap=64 | nl -w1 -s= | sed s/^/V/ >variables";
const SPAWN = 'cli spawn --name "$ID" --memory 64m --env-file variables "$IMAGE"';
const DOCKER_RUN = 'cli run --detach --name "$ID" --memory 64m --env-file variables "$IMAGE"';
const EXISTS = `${VARIABLES}; if is_docker; then ${DOCKER_RUN}; else ${SPAWN}; fi`;
const HAS_VARIABLES = `same "$(cli exec "$ID" env | grep -c ^V)" "$N"`;
const REMOVE = 'cli rm --force "$ID"';

/** Single containers with many variables. */
export const CONTAINERS: Subject = {
  name: "containers",
  size: 20,
  unit: "variables",
  rows: [
    {
      name: "spawn",
      prepare: VARIABLES,
      run: SPAWN,
      check: `${HAS_VARIABLES}; ${REMOVE}`,
      beside: docker({ run: DOCKER_RUN }),
    },
    {
      name: "spawn-json",
      via: "JSON",
      prepare: `${VARIABLES}; sed 's/.*/"&"/' variables | paste -sd , >list; ! is_docker || find_socket`,
      run:
        `http /spawn --json '{"name": "'$ID'", "image_ref": "'$IMAGE'", "memory": 64, "env": ['$(<list)']}'`,
      check: `${HAS_VARIABLES}; ${REMOVE}`,
      beside: docker({
        run: `socket "/containers/create?name=$ID" --json '{"Image": "'$IMAGE'", "Env": ['$(<list)']}'
          socket "/containers/$ID/start" -X POST`,
      }),
    },
    {
      name: "exec",
      prepare: EXISTS,
      run: 'cli exec "$ID" env',
      check: `has_many "$N" '^V[0-9]+'; ${REMOVE}`,
      beside: docker(),
    },
    {
      name: "exec-json",
      via: "JSON",
      prepare: EXISTS,
      run: `api WorkloadService/ExecSync '{"id": "'$ID'", "args": ["env"]}'`,
      check: `has_many "$N" 'V[0-9]+='; ${REMOVE}`,
      beside: docker({ run: 'cli exec "$ID" env' }),
    },
    {
      name: "schedule",
      prepare: VARIABLES,
      run: SPAWN.replace("spawn", "spawn --schedule @yearly"),
      check: `cli list --all >"$OUT"; has "$ID"; ${REMOVE}`,
      beside: control("`spawn --dry-run`", {
        run: SPAWN.replace("spawn", "spawn --dry-run"),
        check: "has n1",
      }),
    },
    { name: "remove", prepare: EXISTS, run: REMOVE, check: '! cli inspect "$ID"', beside: docker() },
  ],
};
