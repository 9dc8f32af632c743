/**
 * `make test-long NAME=layouts`: a cluster in each layout of the table. `HYPERCORE_LAYOUTS=nat,vpn` selects some.
 *
 * @module
 */
import { followStory } from "./story.ts";
import { LAYOUTS } from "./table.ts";

const selected = Deno.env.get("HYPERCORE_LAYOUTS")?.split(",");
for (const [name, layout] of Object.entries(LAYOUTS)) {
  Deno.test({
    name: `a cluster forms, serves and fails over in the layout "${name}"`,
    ignore: selected?.includes(name) === false,
    fn: (t) => followStory(t, layout),
  });
}
