/** The broker configs: the dynamic defaults of all nodes, or those of one node. */

import type { VNode } from "preact";
import { type Choice, Page, Select } from "../../kit";
import { useParam } from "../../lib/router";
import { Configs } from "../configs";
import type { ConfigOwner } from "../configs/model";
import { useTopology } from "./model";
import { ClusterTabs } from "./parts";

const DEFAULTS: ConfigOwner = {
  path: "/cluster/configs",
  source: "broker-default",
  name: "cluster",
};

export function ConfigurationPage(): VNode {
  const [node, setNode] = useParam("node");
  const registered = useTopology().data?.nodes.filter((it) => it.state !== null) ?? [];
  const ids = new Set([...registered.map((it) => String(it.id)), ...(node ? [node] : [])]);
  const options = [...ids].map((id): Choice => [id, `Node ${id}`]);
  const owner: ConfigOwner = node
    ? { path: `/cluster/nodes/${encodeURIComponent(node)}/configs`, source: "broker", name: node }
    : DEFAULTS;
  return (
    <Page title="Cluster">
      <ClusterTabs current="configuration" />
      <div class="toolbar">
        <Select
          label="Configs of"
          value={node}
          options={[["", "All nodes"], ...options]}
          onChange={setNode}
        />
        <span class="muted">
          {node
            ? "To change a read-only key, edit the node's config file and restart it."
            : "A value set here overrides the config files. A value set on a node overrides both."}
        </span>
      </div>
      <Configs key={node} owner={owner} />
    </Page>
  );
}
