import { useEffect } from "preact/hooks";
import { useResource } from "./api/resource";
import { api } from "./api/routes";
import { SessionContext } from "./auth/session";
import { currentToken, rejectToken, sessionNumber, signInPrompt } from "./auth/token";
import { Failure, Loading } from "./components/States";
import { useStore } from "./lib/store";
import { Shell } from "./Shell";
import { Entrance, SignIn } from "./screens/SignIn";

/** Notices when the broker restarts with other access settings, or becomes reachable. */
const SESSION_INTERVAL_MS = 10_000;

export function App() {
  const number = useStore(sessionNumber);
  // The key discards everything that was loaded for another user.
  return <Session key={number} hasToken={currentToken() !== null} />;
}

function Session({ hasToken }: { hasToken: boolean }) {
  const { data: session, error, reload } = useResource(api.session(), SESSION_INTERVAL_MS);
  const prompt = useStore(signInPrompt);
  const isRejected = hasToken && session?.authenticated === false;
  useEffect(() => {
    if (isRejected) rejectToken();
  }, [isRejected]);
  if (!session || isRejected)
    return <Entrance>{error ? <Failure error={error} retry={reload} /> : <Loading />}</Entrance>;
  if (!session.authenticated || prompt) return <SignIn session={session} />;
  return (
    <SessionContext.Provider value={session}>
      <Shell />
    </SessionContext.Provider>
  );
}
