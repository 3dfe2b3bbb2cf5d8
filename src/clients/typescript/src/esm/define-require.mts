// Defines a global `require` while the package loads.

import { defineRequire } from "../global-require.js";

export const removeRequire = defineRequire();
