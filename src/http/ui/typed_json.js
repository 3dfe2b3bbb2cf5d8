// Turns the JSON that a user has typed for a set or a map into the operations that store exactly that.
//
// Numbers keep their text, since a JavaScript number has only 17 digits. Only what has changed is sent, so that what
// other clients write at the same time stays. A counter stays a counter, and a set a set.
// @ts-check

/**
 * @typedef {Record<string, unknown>} JsonObject
 * @typedef {{ [name: string]: "counter" | "set" | FieldTypes }} FieldTypes As a scan with `field_types=1` has them.
 */

/** JSON with access to the source text, which TypeScript's library does not declare. */
const exactJson = /** @type {{ parse: Function, rawJSON?: (text: string) => object, isRawJSON: (value: unknown) => boolean }} */ (/** @type {unknown} */ (JSON));

const JSON_STRING = /"(?:[^"\\]|\\.)*"/g;

/**
 * Parses JSON so that `JSON.stringify` gives each number back as it was written.
 * @param {string} text
 * @returns {unknown}
 */
function parsedExactly(text) {
  if (!exactJson.rawJSON) throw "not saved: this browser cannot keep all digits of a number. Update it, or use `tetrarch kv patch`";
  // The whole value counts as a member too.
  let members = -1;
  /** @type {(this: unknown, name: string, value: unknown, context: { source: string }) => unknown} */
  const keepDigits = function (_name, value, context) {
    if (!Array.isArray(this)) members += 1;
    return typeof value === "number" ? exactJson.rawJSON(context.source) : value;
  };
  let value;
  try {
    value = exactJson.parse(text, keepDigits);
  } catch (error) {
    throw `not saved: this is not JSON (${error.message})`;
  }
  const typedMembers = text.replace(JSON_STRING, "").split(":").length - 1;
  if (typedMembers > members) throw "not saved: an object has the same name twice. Remove one of the two";
  return value;
}

/** @type {(value: unknown) => value is JsonObject} */
const isObject = (value) => value !== null && typeof value === "object" && !Array.isArray(value) && !exactJson.isRawJSON(value);

/** @type {<Value>(object: Record<string, Value>, name: string) => Value | undefined} */
const ownMember = (object, name) => (Object.hasOwn(object, name) ? object[name] : undefined);

/**
 * Returns the operation that makes one set of another.
 * @param {unknown} before
 * @param {unknown} after
 * @param {string} name how an error names the set
 */
function setChange(before, after, name) {
  if (!Array.isArray(after) || after.some((element) => typeof element !== "string")) throw `not saved: ${name} is a set, which is a JSON array of strings`;
  const had = new Set(/** @type {string[]} */ (before));
  const has = new Set(after);
  return { set_add: [...has.difference(had)], set_remove: [...had.difference(has)] };
}

/**
 * Returns the operation that takes a counter from one value to another.
 * @param {unknown} before
 * @param {unknown} after
 * @param {string} name how an error names the counter
 */
function counterChange(before, after, name) {
  const typed = JSON.stringify(after);
  if (!/^-?\d+$/.test(typed)) throw `not saved: ${name} is a counter, which is an integer`;
  return { add: String(BigInt(typed) - BigInt(JSON.stringify(before))) };
}

/**
 * Yields the path and the operation of each field in which two maps differ.
 * @param {JsonObject} before
 * @param {JsonObject} after
 * @param {FieldTypes} types of the fields of `before`
 * @param {string[]} parents
 * @returns {Generator<[string, object]>}
 */
function* fieldChanges(before, after, types, parents = []) {
  for (const name of new Set([...Object.keys(before), ...Object.keys(after)])) {
    const old = ownMember(before, name);
    const typed = ownMember(after, name);
    const type = ownMember(types, name);
    const path = [...parents, name];
    const field = JSON.stringify(path);
    if (JSON.stringify(typed) === JSON.stringify(old)) continue;
    if (type === "set" && JSON.stringify(typed) === "[]") throw `not saved: a map keeps no empty set. Leave the field ${path.join(".")} out`;
    if (typed === undefined) yield [field, { delete: true }];
    else if (type === "counter") yield [field, counterChange(old, typed, `the field ${path.join(".")}`)];
    else if (type === "set") yield [field, setChange(old, typed, `the field ${path.join(".")}`)];
    else if (isObject(old) && isObject(typed)) yield* fieldChanges(old, typed, type ?? {}, path);
    else yield [field, { put: typed }];
  }
}

/** @type {(operation: object, mediaType?: string) => { method: string, headers: Record<string, string>, body: string }} */
const patchRequest = (operation, mediaType = "application/kv-op+json") => ({ method: "PATCH", headers: { "content-type": mediaType }, body: JSON.stringify(operation) });

/**
 * Returns the request that stores a typed set.
 * @param {{ value?: string } | null} row the version that the user has seen
 * @param {string} text
 */
function setWrite(row, text) {
  return patchRequest(setChange(JSON.parse(row?.value ?? "[]"), parsedExactly(text), "this key"));
}

/**
 * Returns the request that stores a typed map.
 * @param {{ value?: string, field_types?: FieldTypes } | null} row the version that the user has seen
 * @param {string} text
 */
function mapWrite(row, text) {
  const after = parsedExactly(text);
  if (!isObject(after)) throw "not saved: a map is a JSON object";
  const before = /** @type {JsonObject} */ (parsedExactly(row?.value ?? "{}"));
  const changes = [...fieldChanges(before, after, row?.field_types ?? {})];
  // An empty merge patch changes no field, and creates the map if there is none.
  if (changes.length === 0) return patchRequest({}, "application/merge-patch+json");
  return patchRequest({ fields: Object.fromEntries(changes) });
}

/**
 * Returns the paths of the counters, or of the sets, of a map.
 * @param {FieldTypes} types
 * @param {"counter" | "set"} wanted
 * @returns {string[]}
 */
function fieldsOfType(types, wanted) {
  return Object.entries(types).flatMap(([name, type]) => {
    if (typeof type === "string") return type === wanted ? [name] : [];
    return fieldsOfType(type, wanted).map((path) => `${name}.${path}`);
  });
}
