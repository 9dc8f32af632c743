import assert from "node:assert/strict";
import { formerName, normalizedName } from "./project_name.ts";
import { readFiles } from "./testing.ts";

Deno.test("names that differ after 40 characters stay different", () => {
  const [first, second] = ["101", "102"].map((number) =>
    `shop-preview-feature-checkout-redesign-pr-${number}`
  );
  assert.match(normalizedName(first), /^shop-preview-feature-checkout-r-[0-9a-f]{8}$/);
  assert.notEqual(normalizedName(first), normalizedName(second));
  assert.equal(formerName(first), "shop-preview-feature-checkout-redesign-p");
  assert.equal(normalizedName(formerName(first)!), formerName(first));
  assert.match(normalizedName(`${"a".repeat(30)}_${"b".repeat(30)}`), /^a{30}-[0-9a-f]{8}$/);
  assert.deepEqual([normalizedName("_My__Shop.2_"), formerName("my_shop")], ["my-shop2", undefined]);
});

Deno.test("inside its files, a project has Compose's name, or the value that it has kept", async () => {
  const compose = "name: My_Wiki\nservices: {db: {image: db, environment: ['OF=${COMPOSE_PROJECT_NAME}']}}";
  const read = async (kept?: { name: string; variable: string; isScoped?: boolean }) => {
    const { application: { name, services }, reaches } = await readFiles(
      { "compose.yaml": compose },
      { kept },
    );
    assert.deepEqual(reaches, []);
    return [name, ...services[0].template.env, ...services[0].template.networks].join(" ");
  };
  assert.equal(await read(), "my-wiki OF=my_wiki my-wiki_default my_wiki_default");
  assert.equal(await read({ name: "my-wiki", variable: "my-wiki" }), "my-wiki OF=my-wiki my-wiki_default");
  assert.equal(
    await read({ name: "my-wiki", variable: "my_wiki", isScoped: true }),
    "my-wiki OF=my_wiki my-wiki_default",
  );
});
