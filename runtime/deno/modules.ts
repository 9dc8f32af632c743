/**
 * Returns a built-in module of Node, which is loaded on first use. The proxy workers use this function, because static imports of
 * `node:crypto`, `node:net` and `node:http` would double the CPU time of their start.
 */
export const nodeModule = ((id: string) => globalThis.process.getBuiltinModule(id)) as NodeJS.Process[
  "getBuiltinModule"
];

/**
 * Returns the URL of a module, to find files beside it. In a bundle in CommonJS format, which has no `import.meta`, all files are
 * beside the main module.
 */
export function moduleUrl(meta: ImportMeta): string {
  return meta.url ?? Deno.mainModule;
}
