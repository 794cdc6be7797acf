// Asks for a user name and password. It covers the page, which carries on afterwards.

import { call, credentials } from "../api/client.js";
import { isOutage, messageOf } from "../api/error.js";
import { sentence } from "../lib/messages.js";
import { session } from "../state/session.js";
import { h } from "../ui/dom.js";
import { button } from "../ui/feedback.js";
import { field, form, input, submit } from "../ui/form.js";

/** The open dialog's result, which all refused calls share. */
let pending = /** @type {Promise<void> | undefined} */ (undefined);

function useCertificate() {
  credentials.forget();
  location.reload();
}

/**
 * A sign-in changes nothing, so the usual advice after a timeout does not apply to it.
 * @param {string} name @param {string} password
 */
async function authenticate(name, password) {
  try {
    return (await call("Auth/Authenticate", { name, password })).token;
  } catch (cause) {
    if (!isOutage(cause)) throw cause;
    const advice = /^(etcdserver|context deadline)/.test(messageOf(cause))
      ? "Signing in needs a quorum, and this member has none. Start enough members, and try again."
      : sentence(messageOf(cause));
    throw new Error(`Your password was not checked. ${advice}`, { cause });
  }
}

/** @param {() => void} done */
function open(done) {
  const previous = credentials.user();
  const name = input({ required: true, autocomplete: "username", value: previous });
  const password = input({
    type: "password",
    autocomplete: "current-password",
    autofocus: previous !== "",
  });
  const other = session.certificateName !== "" && button("Use my certificate", useCertificate);
  const body = form(
    [field("User", name), field("Password", password)],
    [other, submit("Sign in")],
    async () => {
      const token = await authenticate(name.value, password.value);
      credentials.keep(name.value, token);
      // What the page shows was read with another user's permissions.
      if (session.isIdentified && name.value !== session.user) return location.reload();
      dialog.remove();
      done();
    },
  );
  const reason = previous
    ? "Your session has expired. Sign in to continue."
    : "This cluster requires authentication.";
  const top = [
    h("img", { src: "icon.svg", alt: "" }),
    h("h1", "", "Sign in to Instar"),
    h("p", "muted", reason),
  ];
  const dialog = h("dialog", { "class": "sign-in", "aria-label": "Sign in" }, top, body);
  // Escape would leave the page waiting for a dialog that is gone.
  dialog.onclose = () => dialog.showModal();
  document.body.append(dialog);
  dialog.showModal();
}

/** @returns {Promise<void>} */
export function signIn() {
  pending ??= new Promise((resolve) => {
    open(() => {
      pending = undefined;
      resolve();
    });
  });
  return pending;
}
