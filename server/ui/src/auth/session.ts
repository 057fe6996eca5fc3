import { createContext } from "preact";
import { useContext } from "preact/hooks";
import type { SessionInfo } from "../api/types";

export const SessionContext = createContext<SessionInfo>({
  authenticated: false,
  admin: false,
  login: { token: false },
});

export const useSession = () => useContext(SessionContext);
