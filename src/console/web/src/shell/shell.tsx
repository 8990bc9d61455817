/** The navigation, and the page that the URL selects. */

import type { VNode } from "preact";
import { useEffect, useErrorBoundary, useRef, useState } from "preact/hooks";
import { Button, Card, Empty, Icon, type IconName, Notice, Page, toast } from "../kit";
import { asApiError, request } from "../lib/api";
import { href, match, type Params, type Route, useLocation } from "../lib/router";
import { useSession } from "../lib/session";
import { useTheme } from "../lib/theme";
import { routes as cluster } from "../pages/cluster";
import { routes as connectors } from "../pages/connectors";
import { routes as groups } from "../pages/groups";
import { routes as links } from "../pages/links";
import { routes as overview } from "../pages/overview";
import { routes as schemas } from "../pages/schemas";
import { routes as security } from "../pages/security";
import { routes as sql } from "../pages/sql";
import { routes as topics } from "../pages/topics";
import { routes as transactions } from "../pages/transactions";
import { StatusBanner } from "./status";

interface Section {
  label: string;
  icon: IconName;
  path: string;
  routes: Route[];
}

const SECTIONS: Section[] = [
  { label: "Overview", icon: "overview", path: "/", routes: overview },
  { label: "Cluster", icon: "cluster", path: "/cluster", routes: cluster },
  { label: "Topics", icon: "topics", path: "/topics", routes: topics },
  { label: "Consumer groups", icon: "groups", path: "/groups", routes: groups },
  { label: "Transactions", icon: "transactions", path: "/transactions", routes: transactions },
  { label: "Schemas", icon: "schemas", path: "/schemas", routes: schemas },
  { label: "SQL", icon: "sql", path: "/sql", routes: sql },
  { label: "Connectors", icon: "connectors", path: "/connectors", routes: connectors },
  { label: "Cluster links", icon: "links", path: "/links", routes: links },
  { label: "Security", icon: "security", path: "/security", routes: security },
];

interface Selection {
  section: Section;
  route: Route;
  params: Params;
}

function select(path: string): Selection | undefined {
  for (const section of SECTIONS) {
    for (const route of section.routes) {
      const params = match(route.path, path);
      if (params) return { section, route, params };
    }
  }
  return undefined;
}

function Content({ selection }: { selection: Selection | undefined }): VNode {
  const [error] = useErrorBoundary();
  if (error) {
    return (
      <Notice tone="error" title="This page failed.">
        {asApiError(error).message}. Reload it to try again.
      </Notice>
    );
  }
  if (selection) return <selection.route.page params={selection.params} />;
  return (
    <Page title="Page not found">
      <Card>
        <Empty
          title="There is no page at this address"
          action={<a href={href("/")}>Open the overview</a>}
        />
      </Card>
    </Page>
  );
}

function Account({ onLogout }: { onLogout: () => void }): VNode {
  const session = useSession();
  const [theme, toggleTheme] = useTheme();
  const logOut = (): void => {
    request("DELETE", "/session").then(onLogout, (error) => toast(asApiError(error).message));
  };
  return (
    <div class="account">
      <Button kind="quiet" icon="theme" onClick={toggleTheme}>
        {theme === "dark" ? "Light theme" : "Dark theme"}
      </Button>
      {session.authenticated && session.login_required && (
        <Button kind="quiet" icon="logout" onClick={logOut}>
          Log out
        </Button>
      )}
      <p>
        {session.login_required && <strong>{session.principal}</strong>}
        Node {session.node_id} · Ottla {session.version}
      </p>
    </div>
  );
}

export function Shell({ onLogout }: { onLogout: () => void }): VNode {
  const { path } = useLocation();
  const selection = select(path);
  const [isMenuOpen, setMenuOpen] = useState(false);
  const main = useRef<HTMLElement>(null);
  const identity = selection?.route.path ?? path;
  const shown = useRef(identity);
  useEffect(() => {
    // As after a page load, the keyboard continues at the start of the new page.
    if (shown.current !== identity) main.current?.focus();
    if (shown.current !== identity) scrollTo(0, 0);
    shown.current = identity;
  }, [identity]);
  return (
    <div class="shell">
      <header class={isMenuOpen ? "sidebar open" : "sidebar"}>
        <a class="skip" href="#content">
          Skip to the content
        </a>
        <div class="brand">
          <a href={href("/")}>
            <img src="/console/assets/icon.svg" alt="" width={24} height={24} />
            Ottla
          </a>
          <Button
            kind="quiet"
            icon="menu"
            label="Menu"
            expanded={isMenuOpen}
            onClick={() => setMenuOpen(!isMenuOpen)}
          />
        </div>
        <nav aria-label="Main">
          {SECTIONS.map((section) => (
            <a
              key={section.path}
              href={href(section.path)}
              aria-current={section === selection?.section ? "page" : undefined}
              onClick={() => setMenuOpen(false)}
            >
              <Icon name={section.icon} />
              {section.label}
            </a>
          ))}
        </nav>
        <Account onLogout={onLogout} />
      </header>
      <main id="content" class="stack" ref={main} tabIndex={-1}>
        <StatusBanner />
        <Content key={identity} selection={selection} />
      </main>
    </div>
  );
}
