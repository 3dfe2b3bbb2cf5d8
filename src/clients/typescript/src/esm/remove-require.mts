// Removes the global `require` again, by which other libraries would take an ES module for CommonJS.

import { isDefinedHere } from "./define-require.mjs";

if (isDefinedHere) Reflect.deleteProperty(globalThis, "require");
