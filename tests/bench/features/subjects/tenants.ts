import { control, type Row, type Subject } from "../row.ts";

/** Defines `tenant NAME`, which creates a tenant with a token, a secret, a container and a volume. */
const TENANT = `tenant() {
  api TokenService/Create '{"name": "'$1'", "role": "operate", "scope": "'$1'", "managesData": true}' |
    token_in >"$1.token"
  api SecretService/Set "$(json name "$1_key" value AAAA)"
  cli spawn --name "$1" --memory 64m --volume "$1_data:/data" "$IMAGE"
}`;
const AS_TENANT = 'export HYPERCORE_TOKEN=$(<"$SET-1.token"); TOKEN=$HYPERCORE_TOKEN';
const ONLY_OWN = `has "$SET-1"; ! grep -q "$SET-2" "$OUT"`;

/** Returns a row that asks with a tenant's token, beside the same question with the node's token. */
function asTenant(name: string, run: string): Row {
  const beside = control("without a scope", { run, check: 'has "$SET-2"' });
  return { name, run: `${AS_TENANT}; ${run}`, check: ONLY_OWN, beside };
}

export const TENANTS: Subject = {
  name: "tenants",
  size: 2,
  unit: "tenants",
  setUp: `${TENANT}; for each in $(seq "$N"); do tenant "$SET-$each"; done`,
  rows: [
    asTenant("tenant-list", "cli list"),
    asTenant("tenant-events", "cli events --since 1h --until 0s"),
    asTenant("tenant-usage", "cli usage"),
    { ...asTenant("tenant-list-json", "http /list"), via: "JSON" },
    { ...asTenant("tenant-volumes-json", "api VolumeService/List"), via: "JSON" },
    {
      name: "tenant-purge",
      prepare: `${TENANT}; tenant "$ID"`,
      run: 'cli remove --purge --force --scope "$ID"',
      check: '{ cli list; cli volume list; cli secret list; cli token list; } >list; ! grep "$ID" list',
      beside: control("`remove`", {
        prepare: 'cli spawn --name "$ID" --memory 64m "$IMAGE"',
        run: 'cli remove --force "$ID"',
        check: '! cli inspect "$ID"',
      }),
    },
  ],
};
