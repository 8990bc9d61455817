import type { Route } from "../../lib/router";
import "./cluster.css";
import { ConfigurationPage } from "./configuration";
import { ConnectionsPage } from "./connections";
import { ElectionsPage } from "./elections";
import { NodePage } from "./node";
import { NodesPage } from "./nodes";
import { ReassignmentsPage } from "./reassignments";

export const routes: Route[] = [
  { path: "/cluster", page: NodesPage },
  { path: "/cluster/nodes/:node", page: NodePage },
  { path: "/cluster/reassignments", page: ReassignmentsPage },
  { path: "/cluster/elections", page: ElectionsPage },
  { path: "/cluster/connections", page: ConnectionsPage },
  { path: "/cluster/configuration", page: ConfigurationPage },
];
