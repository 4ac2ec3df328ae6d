// Users, their roles, and what the roles may do.

import { actionButton, openAction } from "./actions.js";
import { call, readAuthVersion, session } from "./api.js";
import { describeRange, equal, everything, fromBase64, fromText, prefixEnd, toBase64 } from "./bytes.js";
import { h, panel, table } from "./dom.js";
import { keyField } from "./field.js";
import { integer, operands } from "./format.js";
import { refreshable, then } from "./screen.js";

/** The server is asked for each user and role that is shown. */
const SHOWN = 100;

export function showUsers(main, _rest, signal) {
  // One element, because the dialogs of the users depend on the list of roles.
  const read = async (refresh) => h("div", {}, await (session.isRoot ? everybody(signal, refresh) : ownRoles(signal)));
  refreshable(main, "Users", signal, read, { version: () => readAuthVersion(signal) });
}

async function ownRoles(signal) {
  const roles = await readRoles(session.roles, signal);
  return [
    panel(`You are ${session.user}`, roleTable(roles)),
    h("p", { class: "message" }, "Only users with the role ", h("code", {}, "root"), " see other users and change passwords."),
  ];
}

async function everybody(signal, refresh) {
  const [{ users = [] }, { roles = [] }] = await Promise.all([
    call("auth/user/list", {}, { signal }),
    call("auth/role/list", {}, { signal }),
  ]);
  const shown = await Promise.all(
    users.slice(0, SHOWN).map(async (name) => ({ name, ...(await call("auth/user/get", { name }, { signal })) })),
  );
  const details = await readRoles(roles.slice(0, SHOWN), signal);
  const isReady = shown.some(({ name, roles: own = [] }) => name === "root" && own.includes("root"));
  return [
    authentication(isReady, refresh),
    panel(
      `Users: ${integer(users.length)}`,
      table(
        "Users",
        [
          { title: "User", cell: ({ name }) => h("b", {}, h("bdi", {}, name)) },
          {
            title: "Roles",
            class: "text",
            cell: ({ roles: own = [] }) => own.join(", ") || h("span", { class: "quiet" }, "none"),
          },
          {
            title: "Actions",
            cell: ({ name, roles: own = [] }) =>
              h(
                "div",
                { class: "actions" },
                roles.some((role) => !own.includes(role)) &&
                  actionButton(
                    grantRole(
                      name,
                      roles.filter((role) => !own.includes(role)),
                      refresh,
                    ),
                  ),
                own.length > 0 && actionButton(revokeRole(name, own, refresh)),
                actionButton(changePassword(name, refresh)),
                !(session.required && name === "root") && actionButton(deleteUser(name, refresh)),
              ),
          },
        ],
        shown,
      ),
      h("div", { class: "buttons" }, actionButton(addUser(refresh))),
    ),
    panel(
      `Roles: ${integer(roles.length)}`,
      roleTable(details, refresh),
      h("div", { class: "buttons" }, actionButton(addRole(refresh))),
    ),
  ];
}

const readRoles = (names, signal) =>
  Promise.all(names.map(async (name) => ({ name, perm: [], ...(await call("auth/role/get", { role: name }, { signal })) })));

/** The first value of an enumeration is left out. */
const permissions = { READ: "read", WRITE: "write", READWRITE: "read and write" };

function roleTable(roles, refresh) {
  const describe = ({ permType = "READ", key, range_end }) => `${permissions[permType]} ${describeRange(key, range_end)}`;
  const columns = [
    { title: "Role", cell: ({ name }) => h("b", {}, h("bdi", {}, name)) },
    {
      title: "May",
      class: "key",
      cell: ({ name, perm }) =>
        name === "root"
          ? "do everything"
          : h(
              "ul",
              {},
              perm.map((one) => h("li", {}, h("bdi", {}, describe(one)))),
            ),
    },
  ];
  if (refresh) {
    columns.push({
      title: "Actions",
      cell: ({ name, perm }) =>
        name !== "root" &&
        h(
          "div",
          { class: "actions" },
          h("button", { onclick: () => openAction(grantPermission(name, refresh)) }, "Grant permission…"),
          perm.map((one) =>
            actionButton(revokePermission(name, one, refresh), `Revoke ${describeRange(one.key, one.range_end)}`),
          ),
          actionButton(deleteRole(name, refresh)),
        ),
    });
  }
  return table("Roles", columns, roles);
}

function authentication(isReady, refresh) {
  if (session.required) {
    return h(
      "p",
      { class: "message good" },
      "Authentication is enabled. ",
      actionButton({
        title: "Disable authentication",
        text: "Every client that reaches the cluster may then read and change everything.",
        confirm: "disable",
        command: () => "auth disable",
        run: async () => {
          await call("auth/disable");
          location.reload();
        },
      }),
    );
  }
  return h(
    "div",
    { class: "message warn" },
    "Authentication is disabled: every client may read and change everything. ",
    isReady
      ? actionButton({
          title: "Enable authentication",
          text: "From then on, every client needs a user. Clients that have none are refused at once.",
          confirm: "enable",
          command: () => "auth enable",
          run: async () => {
            await call("auth/enable");
            location.reload();
          },
        })
      : "To enable it, first add the role root and a user root that has it.",
  );
}

const addUser = (refresh) => ({
  title: "Add user",
  text: "A new user has no role, and may do nothing.",
  fields: [
    { name: "name", label: "Name" },
    { name: "password", label: "Password", type: "password" },
  ],
  command: ({ name }) => `user add ${operands(name || "NAME")}`,
  run: then(({ name, password }) => call("auth/user/add", { name, password }), refresh),
});

const changePassword = (name, refresh) => ({
  title: "Change password",
  text: `Sets a new password for ${name}.`,
  fields: [{ name: "password", label: "New password", type: "password" }],
  command: () => `user passwd ${operands(name)}`,
  run: then(({ password }) => call("auth/user/changepw", { name, password }), refresh),
});

const deleteUser = (name, refresh) => ({
  title: "Delete user",
  text: `Clients that use ${name} are refused at once.`,
  confirm: name,
  command: () => `user delete ${operands(name)}`,
  run: then(() => call("auth/user/delete", { name }), refresh),
});

const grantRole = (user, roles, refresh) => ({
  title: "Grant role",
  text: `${user} may then do what the role may.`,
  fields: [{ name: "role", label: "Role", options: roles }],
  command: ({ role }) => `user grant-role ${operands(user, role)}`,
  run: then(({ role }) => call("auth/user/grant", { user, role }), refresh),
});

const revokeRole = (name, roles, refresh) => ({
  title: "Revoke role",
  text: `Takes effect at once for every client that uses ${name}.`,
  fields: [{ name: "role", label: "Role", options: roles }],
  command: ({ role }) => `user revoke-role ${operands(name, role)}`,
  run: then(({ role }) => call("auth/user/revoke", { name, role }), refresh),
});

const addRole = (refresh) => ({
  title: "Add role",
  text: "A new role has no permissions.",
  fields: [{ name: "name", label: "Name" }],
  command: ({ name }) => `role add ${operands(name || "NAME")}`,
  run: then(({ name }) => call("auth/role/add", { name }), refresh),
});

const deleteRole = (role, refresh) => ({
  title: "Delete role",
  text: "Its users lose its permissions at once.",
  confirm: role,
  command: () => `role delete ${operands(role)}`,
  run: then(() => call("auth/role/delete", { role }), refresh),
});

const grantPermission = (name, refresh) => ({
  title: "Grant permission",
  text: `Lets users with the role ${name} use all keys that begin with a prefix; without one, all keys.`,
  fields: [
    { name: "type", label: "May", options: ["read", "write", "readwrite"] },
    { name: "prefix", label: "Keys that begin with", field: keyField("field-prefix", "", false) },
  ],
  command: ({ type, prefix }) => `role grant-permission --prefix ${operands(name, type, prefix)}`,
  run: then(({ type, prefix }) => {
    const key = fromText(prefix);
    const perm = { permType: type.toUpperCase(), key: toBase64(prefix ? key : everything), range_end: toBase64(prefixEnd(key)) };
    return call("auth/role/grant", { name, perm });
  }, refresh),
});

const revokePermission = (role, { key, range_end }, refresh) => ({
  title: "Revoke permission",
  text: `Users with the role ${role} may no longer use ${describeRange(key, range_end)}.`,
  confirm: role,
  command: () => {
    const [begin, end] = [fromBase64(key), fromBase64(range_end)];
    if (!equal(end, everything)) return `role revoke-permission ${operands(role, begin, ...(end.length ? [end] : []))}`;
    return `role revoke-permission --from-key ${operands(role, equal(begin, everything) ? "" : begin)}`;
  },
  run: then(() => call("auth/role/revoke", { role, key, range_end }), refresh),
});
