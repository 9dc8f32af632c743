/**
 * The text decoder of the small programs. The library's build for Node loads `Buffer`, which Deno compiles at
 * every start, so tools/build.sh bundles this module for browsers. This file can be removed when loading
 * Node's modules is cheap.
 */

export { legacyHookDecode } from "@exodus/bytes/encoding-browser.js";
