// Reads pass over a leader if another replica is nearer. The Rust and Python clients run the same cases.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { inTurn, members, simulate, type Answer, type Sent } from "./support.js";

interface Case {
  name: string;
  /** The zones of the nodes 1, 2 and so on. */
  zones: string[];
  voters: number[];
  learners: number[];
  /** The nodes that are endpoints; none for a load balancer. */
  endpoints: number[];
  answered_by: number;
  /** The voters that get no read if they lead. */
  far: number[];
}

const CASES = JSON.parse(readFileSync(new URL("../../test/near_leaders.json", import.meta.url), "utf8")) as Case[];

function cluster({ path }: Sent, { zones, voters, learners, answered_by }: Case, leader: number): Answer {
  const nodes = zones.map((zone, at) => ({ id: at + 1, address: `n${at + 1}:1`, zone }));
  if (path === "/v1/cluster/members") return members(nodes.map(({ address }) => address));
  if (path.startsWith("/v1/namespaces/")) return { json: { id: 1, mode: "linearizable", layout: "spread" } };
  const groups = [{ id: 1, leader, voters, learners, slots: [[0, 16383]] }];
  return { json: { cluster: "c", answered_by, nodes, groups, placement: { nodes } }, headers: { "kv-cluster": "c" } };
}

for (const testCase of CASES) {
  for (const leader of testCase.voters) {
    test(`only writes go to a far leader: ${testCase.name}, led by node ${leader}`, async (t) => {
      const endpoints = testCase.endpoints.map((node) => `n${node}:1`).join(",") || "balancer:1";
      const background = (sent: Sent) => cluster(sent, testCase, leader);
      const script = inTurn({ headers: { "kv-group": "1" } });
      const { kv, sent, pass } = await simulate(t, script, { endpoints, background });
      for (let n = 0; n < 6; n++) await Promise.all([kv.put("k", "v"), pass(300)]);
      await kv.get("k");
      await kv.get("k", { read: "stale" });
      const isNear = !testCase.far.includes(leader);
      const atLeader = sent.slice(-3).map(({ host }) => host === `n${leader}`);
      assert.deepEqual(atLeader, [true, isNear, isNear]);
    });
  }
}
