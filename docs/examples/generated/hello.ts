// Writes and reads a key with the types that openapi-typescript has generated.

import createClient from "openapi-fetch";
import type { paths } from "./tetrarch-api.js";

const client = createClient<paths>({
  baseUrl: process.env.TETRARCH_URL,
  headers: { Authorization: `Bearer ${process.env.TETRARCH_TOKEN}` },
});
const params = { path: { ns: "default", key: "greeting" } };
const headers = { "Content-Type": "text/plain" };
await client.PUT("/v1/ns/{ns}/keys/{key}", { params, headers, body: "hi", bodySerializer: (body) => body });
const { data, error } = await client.GET("/v1/ns/{ns}/keys/{key}", { params, parseAs: "text" });
console.log(data ?? error);
