import { followStory } from "./layouts/story.ts";
import { LAYOUTS } from "./layouts/table.ts";

// `deno task layouts` has the other layouts, and a failover in each.
for (const name of ["private-network", "ipv6-only"] as const) {
  Deno.test(`a cluster forms and serves in the layout "${name}"`, (t) => followStory(t, LAYOUTS[name]));
}
