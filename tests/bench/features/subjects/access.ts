import { type Subject, via } from "../row.ts";
import { CHEAPEST_CALL, CHEAPEST_COMMAND } from "./controls.ts";

const ALL_NAMES = 'has_many "$N" "$SET-[0-9]+"';
const TOKEN_WORKS = `HYPERCORE_TOKEN=$(token_in <"$OUT") cli token show >"$OUT"; has "$ID"`;
const CREATE_TOKEN = 'cli token create "$ID" --role operate --scope "$ID" --json';
const HAS_SECRET = 'cli secret list >list; grep -q "$ID" list';

/** A cluster with many tokens and secrets. */
export const ACCESS: Subject = {
  name: "access",
  size: 20,
  unit: "tokens and secrets",
  setUp: `for each in $(seq "$N"); do
      api TokenService/Create "$(json name "$SET-$each" role operate scope "$SET-$each")"
      api SecretService/Set "$(json name "$SET-$each" value "$(random 30 | base64)")"
    done`,
  rows: [
    { name: "token-create", run: CREATE_TOKEN, check: TOKEN_WORKS, beside: CHEAPEST_COMMAND },
    { name: "token-list", run: "cli token list", check: ALL_NAMES, beside: CHEAPEST_COMMAND },
    {
      name: "token-update",
      run: 'cli token update "$SET-1" --domain "$ID.example.org"',
      check: 'cli token list --json >list; grep -q "$ID.example.org" list',
      beside: CHEAPEST_COMMAND,
    },
    {
      name: "secret-set",
      run: 'echo "$ID" | cli secret set "$ID"',
      check: HAS_SECRET,
      beside: CHEAPEST_COMMAND,
    },
    { name: "secret-list", run: "cli secret list", check: ALL_NAMES, beside: CHEAPEST_COMMAND },
    { name: "audit", run: "cli audit", check: ALL_NAMES, beside: CHEAPEST_COMMAND },
    {
      name: "settings-set",
      run: 'cli settings set acme-email "$ID@example.org"',
      check: 'cli settings >list; grep -q "$ID" list',
      beside: CHEAPEST_COMMAND,
    },
    ...via("JSON", [
      {
        name: "token-create-json",
        run: 'api TokenService/Create "$(json name "$ID" role operate scope "$ID")"',
        check: TOKEN_WORKS,
        beside: CHEAPEST_CALL,
      },
      { name: "token-list-json", run: "api TokenService/List", check: ALL_NAMES, beside: CHEAPEST_CALL },
      {
        name: "secret-set-json",
        run: 'api SecretService/Set "$(json name "$ID" value AAAA)"',
        check: HAS_SECRET,
        beside: CHEAPEST_CALL,
      },
      { name: "secret-list-json", run: "api SecretService/List", check: ALL_NAMES, beside: CHEAPEST_CALL },
      { name: "audit-json", run: "api AuditService/Read", check: ALL_NAMES, beside: CHEAPEST_CALL },
    ]),
  ],
};
