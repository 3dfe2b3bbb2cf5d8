// In an ES module bundle of esbuild, CommonJS code such as undici finds Node's modules only through a global `require`.
// This defines one while the package loads.

import { createRequire } from "node:module";

export const isDefinedHere = !("require" in globalThis);
if (isDefinedHere) Object.assign(globalThis, { require: createRequire(process.execPath) });
