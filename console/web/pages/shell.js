// What surrounds every page: navigation, the user, the theme, and a banner during an outage.

import { call, credentials } from "../api/client.js";
import { isOutage, messageOf } from "../api/error.js";
import { sentence } from "../lib/messages.js";
import {
  cluster,
  hasQuorum,
  memberName,
  members,
  quorum,
  self,
  unreachable,
} from "../state/cluster.js";
import { session } from "../state/session.js";
import { autofocus, fill, h, patch } from "../ui/dom.js";
import { button, toasts } from "../ui/feedback.js";
import { icon } from "../ui/icons.js";
import { badge, link, muted, notice, prose } from "../ui/parts.js";
import { signIn } from "./sign-in.js";

/** @import { Child } from "../ui/dom.js" @import { Icon } from "../ui/icons.js" */

/** @type {[path: string, name: string, icon: Icon][]} */
const SECTIONS = [
  ["cluster", "Cluster", "cluster"],
  ["load", "Load", "gauge"],
  ["keys", "Keys", "key"],
  ["leases", "Leases", "clock"],
  ["locks", "Locks and elections", "lock"],
  ["machines", "State machines", "chip"],
  ["modules", "Modules", "module"],
  ["access", "Users and roles", "user"],
];
const THEMES = ["system", "light", "dark"];

/** Links to this page on the other members. A member's URL could be any text, even a script. */
function otherConsoles() {
  const others = members().filter((other) => other !== self() && other.reachable);
  return others.flatMap(({ member }) => {
    const url = member.clientURLs?.find((it) => /^https?:\/\//.test(it));
    return url ? [[" ", link(`${url.replace(/\/$/, "")}/ui/${location.hash}`, member.name)]] : [];
  });
}

function outage() {
  const name = self()?.member.name ?? "The member";
  if (cluster.isRemoved) {
    const others = h("span", "others", "Continue on another member:", otherConsoles());
    return notice("warn", `${name} was removed from the cluster`, others);
  }
  if (cluster.waitsFor) {
    return notice(
      "bad",
      "No quorum",
      `${name} serves nothing yet. It is `,
      prose(cluster.waitsFor),
    );
  }
  if (cluster.error && !isOutage(cluster.error)) {
    return notice("bad", "The cluster's status is unknown", sentence(messageOf(cluster.error)));
  }
  if (cluster.error) {
    const others = otherConsoles();
    const elsewhere =
      others.length > 0 && h("span", "others", " Continue on another member:", others);
    const text = "This page may be out of date. It reconnects automatically.";
    return notice("bad", `${name} does not respond`, text, elsewhere);
  }
  if (hasQuorum()) return undefined;
  const { voters, reachable, needed } = quorum();
  const effect = "Writes fail, and keys are read from this member's copy, which may be stale.";
  if (reachable >= needed) return notice("warn", "The cluster is electing a leader", effect);
  const cause = `${name} reaches ${reachable} of ${voters} voters, and a quorum needs ${needed}. `;
  const missing = unreachable().map(({ member }) => memberName(member.ID));
  return notice("bad", "No quorum", cause, `Start ${missing.join(" or ")}. `, effect);
}

function unknownUser() {
  if (!session.isUnknownUser) return undefined;
  const advice = "Add a user with that name, or sign in with a password. ";
  const title = `Authentication is on, and ${session.user} is not a user`;
  return notice("warn", title, advice, button("Sign in", signIn, "small"));
}

/** The tab keeps a token that the cluster could not end, so that the user can try again. */
async function signOut() {
  try {
    await call("Tokens/SignOut", {});
  } catch (cause) {
    const advice = "Try again, or close the console's tabs so that the session expires.";
    throw new Error(`You are still signed in. ${sentence(messageOf(cause))} ${advice}`, { cause });
  }
  credentials.forget();
  location.reload();
}

function account() {
  if (!session.isIdentified && credentials.user() === "") return undefined;
  if (session.isAuthEnabled === false) {
    return h("div", "", icon("user"), muted("Authentication is off"));
  }
  const user = credentials.user() || session.certificateName;
  const action = credentials.token()
    ? button("Sign out", signOut, "small")
    : button("Switch", signIn, "small", "Switch to a user with a password");
  return h("div", "", icon("user"), h("span", "grow", user), action);
}

export class Shell {
  #links = h("ul");
  #status = h("div", "status");
  /** Shown on a phone, where the navigation is folded away. */
  #menu = h(
    "button",
    { class: "menu", onclick: () => this.#fold(this.#menu.ariaExpanded === "true") },
    "Menu",
  );
  #banner = h("div", { class: "banner", role: "alert" });
  #page = h("div", "stack");
  #main = h("main", { tabindex: -1 }, this.#banner, this.#page);
  #theme = localStorage.getItem("theme") ?? THEMES[0];
  #path = "";

  constructor() {
    const brand = h("div", "brand", h("img", { src: "icon.svg", alt: "" }), "Instar");
    const skip = button("Skip to content", () => this.#main.focus(), "skip");
    const sections = h("nav", { "aria-label": "Sections" }, this.#links);
    fill(
      document.body,
      h("header", "side", skip, brand, this.#menu, sections, this.#status),
      this.#main,
      toasts,
    );
    document.documentElement.dataset.theme = this.#theme;
  }

  /** @param {string} path @param {Child} page */
  show(path, page) {
    const links = SECTIONS.map(([section, name, picture]) => {
      const attributes = {
        "href": `#/${section}`,
        "aria-current": path.split("/")[0] === section && "page",
      };
      return h("li", "", h("a", attributes, icon(picture), name));
    });
    patch(this.#links, links);
    this.#fold(true);
    fill(this.#page, page);
    // A screen reader then starts at the new page, and so does the Tab key.
    if (this.#path !== "") this.#main.focus({ preventScroll: true });
    autofocus(this.#page);
    if (path !== this.#path) scrollTo(0, 0);
    this.#path = path;
  }

  update() {
    const isHealthy = !cluster.error && !cluster.isRemoved && hasQuorum();
    const readOnly = session.isReadOnly && badge("warn", "Read-only");
    const member = h(
      "div",
      "",
      h("span", `dot ${isHealthy ? "good" : "bad"}`),
      h("span", "grow", muted("Member "), self()?.member.name),
      readOnly,
    );
    const theme = button(
      [icon("theme"), `Theme: ${this.#theme}`],
      () => this.#nextTheme(),
      "plain",
    );
    const version = h("div", "", muted(`Instar ${session.version} (${session.commit})`));
    patch(this.#status, member, account(), theme, version);
    patch(this.#banner, outage() ?? unknownUser());
  }

  /** @param {boolean} isFolded */
  #fold(isFolded) {
    this.#menu.ariaExpanded = String(!isFolded);
  }

  #nextTheme() {
    this.#theme = THEMES[(THEMES.indexOf(this.#theme) + 1) % THEMES.length];
    localStorage.setItem("theme", this.#theme);
    document.documentElement.dataset.theme = this.#theme;
    this.update();
  }
}
