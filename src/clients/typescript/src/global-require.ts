// In an ES module bundle of esbuild, CommonJS code such as undici finds Node's modules only through a global `require`.
// It must not stay, because other libraries would then take an ES module for CommonJS.

/** Defines a global `require` for Node's modules, unless there is one. Returns a function that undoes this. */
export function defineRequire(): () => void {
  if ("require" in globalThis) return () => {};
  Reflect.set(globalThis, "require", process.getBuiltinModule);
  return () => void Reflect.deleteProperty(globalThis, "require");
}
