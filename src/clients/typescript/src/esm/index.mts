// The entry for `import`. The code is CommonJS and exists once, so `instanceof` also works across `require`.

import { removeRequire } from "./define-require.mjs";
import "../index.js";

removeRequire();

export {
  AppliedError,
  AuthError,
  check,
  Client,
  ConflictError,
  connect,
  HistoryGoneError,
  InvalidRequestError,
  LeaseLostError,
  LockHeldError,
  op,
  SiblingsError,
  TetrarchError,
  UnavailableError,
  UnknownOutcomeError,
} from "../index.js";
export type * from "../index.js";
