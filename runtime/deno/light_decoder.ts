/**
 * The text decoder of the built programs of commands. The library's build for Node uses `Buffer`, which takes long to load, so
 * tools/build.sh bundles this module for browsers. This file can be removed when loading Node's modules is cheap.
 */

export { legacyHookDecode } from "@exodus/bytes/encoding-browser.js";
