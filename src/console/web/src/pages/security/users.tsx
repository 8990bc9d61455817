/** SCRAM users and their passwords. */

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import {
  Badge,
  Button,
  Card,
  Checkbox,
  type Column,
  ConfirmDialog,
  Empty,
  FormDialog,
  Loaded,
  Table,
  TextField,
  toast,
} from "../../kit";
import { request } from "../../lib/api";
import type * as Api from "../../lib/api-types";
import { count, UNKNOWN } from "../../lib/format";
import { href, useParam } from "../../lib/router";
import { useSession } from "../../lib/session";
import { ListPager, ListSearch, toggled, useList } from "./list";

const MECHANISMS = ["SCRAM-SHA-256", "SCRAM-SHA-512"];

type User = Api.UserRow;

interface PasswordDialogProps {
  /** Missing for a new user. */
  user?: User;
  onDone: () => void;
  onClose: () => void;
}

function PasswordDialog({ user, onDone, onClose }: PasswordDialogProps): VNode {
  const [name, setName] = useState(user?.name ?? "");
  const [password, setPassword] = useState("");
  const [repeated, setRepeated] = useState("");
  const [mechanisms, setMechanisms] = useState(
    user?.credentials.map((it) => it.mechanism) ?? MECHANISMS,
  );
  const submit = async (): Promise<void> => {
    if (password !== repeated) throw new Error("The passwords differ. Nothing was changed.");
    await request("PUT", "/users", { body: { name, password, mechanisms, create_only: !user } });
    toast(user ? `Changed the password of ${name}.` : `Created user ${name}.`);
    onDone();
  };
  const secret = { type: "password", autocomplete: "new-password", required: true } as const;
  return (
    <FormDialog
      title={user ? `Change the password of ${user.name}` : "Create user"}
      action={user ? "Change password" : "Create"}
      onSubmit={submit}
      onClose={onClose}
    >
      {user ? (
        <p>The new password applies to new logins. Open Kafka connections continue.</p>
      ) : (
        <TextField
          label="Name"
          hint="ACLs name this user as User:NAME."
          required
          value={name}
          onChange={setName}
        />
      )}
      <TextField label="Password" {...secret} value={password} onChange={setPassword} />
      <TextField label="Repeat the password" {...secret} value={repeated} onChange={setRepeated} />
      <fieldset>
        <legend>Mechanisms</legend>
        <div class="row">
          {MECHANISMS.map((it) => (
            <Checkbox
              key={it}
              label={it}
              checked={mechanisms.includes(it)}
              onChange={(checked) => setMechanisms(toggled(mechanisms, it, checked))}
            />
          ))}
        </div>
      </fieldset>
    </FormDialog>
  );
}

const COLUMNS: Column<User>[] = [
  { header: "User", wrap: true, cell: (user) => user.name },
  {
    header: "Mechanisms",
    secondary: true,
    cell: (user) => (
      <div class="row">
        {user.credentials.map(({ mechanism, iterations }) => (
          <span key={mechanism} title={`${count(iterations)} iterations`}>
            <Badge>{mechanism}</Badge>
          </span>
        ))}
      </div>
    ),
  },
  { header: "Roles", wrap: true, secondary: true, cell: (user) => user.roles.join(", ") },
  {
    header: "ACLs",
    numeric: true,
    cell: ({ name, acl_count }) =>
      acl_count === null ? (
        UNKNOWN
      ) : (
        <a
          href={href("/security/acls", { principal: `User:${name}` })}
          aria-label={`${acl_count} ACLs of ${name}`}
        >
          {count(acl_count)}
        </a>
      ),
  },
];

export function Users(): VNode {
  const list = useList<{ users: User[]; total: number }>("/users");
  const [search] = useParam("search");
  const { principal } = useSession();
  const [edited, setEdited] = useState<{ user?: User }>();
  const [deleted, setDeleted] = useState<string>();
  const roles = list.data?.users.find((user) => user.name === deleted)?.roles.join(", ");
  const actions: Column<User> = {
    header: "Actions",
    actions: true,
    cell: (user) => (
      <>
        <Button
          small
          kind="quiet"
          label={`Change password of ${user.name}`}
          onClick={() => setEdited({ user })}
        >
          Change password
        </Button>
        <Button
          small
          kind="quiet"
          label={`Delete ${user.name}`}
          onClick={() => setDeleted(user.name)}
        >
          Delete
        </Button>
      </>
    ),
  };
  const remove = async (name: string): Promise<void> => {
    await request("DELETE", "/users", { query: { name, confirm: name } });
    toast(`Deleted user ${name}.`);
    list.reload();
  };
  const empty = search ? (
    <Empty title="No user matches the search" />
  ) : (
    <Empty title="No users">
      A user logs in with a password, through SCRAM or PLAIN. Principals from certificates, OAuth
      and Kerberos need no user here.
    </Empty>
  );
  return (
    <>
      <div class="toolbar">
        <ListSearch label="Search users" />
        <span class="spacer" />
        <Button kind="primary" icon="plus" onClick={() => setEdited({})}>
          Create user
        </Button>
      </div>
      <Loaded resource={list}>
        {({ users, total }) => (
          <Card flush>
            <Table
              label="Users"
              columns={[...COLUMNS, actions]}
              rows={users}
              rowKey={(user) => user.name}
              empty={empty}
            />
            <ListPager total={total} />
          </Card>
        )}
      </Loaded>
      {edited && (
        <PasswordDialog
          user={edited.user}
          onDone={list.reload}
          onClose={() => setEdited(undefined)}
        />
      )}
      {deleted !== undefined && (
        <ConfirmDialog
          title="Delete user"
          name={deleted}
          action="Delete"
          onConfirm={() => remove(deleted)}
          onClose={() => setDeleted(undefined)}
        >
          <p>
            <strong>{deleted}</strong> loses its password, ACLs and delegation tokens, and the
            connections that use them are closed. Its quotas remain.
          </p>
          {roles && (
            <p>
              It is removed from <strong>{roles}</strong>.
            </p>
          )}
          {principal === `User:${deleted}` && (
            <p>
              <strong>You are logged in as this user.</strong>
            </p>
          )}
        </ConfirmDialog>
      )}
    </>
  );
}
