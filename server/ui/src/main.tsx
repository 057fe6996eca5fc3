import { render } from "preact";
import { App } from "./App";
import { finishSignIn } from "./auth/oidc";
import { applyTheme } from "./lib/theme";

applyTheme();
await finishSignIn();
render(<App />, document.body);
