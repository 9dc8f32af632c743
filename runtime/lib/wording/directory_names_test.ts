import assert from "node:assert/strict";
import { withDirectoryPaths } from "./directory_names.ts";

Deno.test("the volume of a managed directory is shown as its path, and no other", () => {
  const paths = { "wiki.srv.wiki--node": "/srv/wiki" };
  const shown = {
    'Cannot read "wiki.srv.wiki--node:/.env"': 'Cannot read "/srv/wiki/.env"',
    "wiki.srv.wiki--node: in sync, like wiki.srv.wiki--node.": "/srv/wiki: in sync, like /srv/wiki.",
  };
  for (const [text, expected] of Object.entries(shown)) {
    assert.equal(withDirectoryPaths(text, paths), expected);
  }
  const others =
    "wiki.srv.wiki--node-20270101-000000 wiki.srv.wiki--node2 wiki_db:/data /volumes/wiki.srv.wiki--node/data constructor volume remove wiki.srv.wiki--node";
  assert.equal(withDirectoryPaths(others, paths), others);
});
