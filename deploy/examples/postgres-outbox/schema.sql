CREATE TABLE stock (item text PRIMARY KEY, quantity integer NOT NULL);
CREATE TABLE outbox (id bigserial PRIMARY KEY, body jsonb NOT NULL);
