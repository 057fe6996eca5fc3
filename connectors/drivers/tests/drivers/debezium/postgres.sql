CREATE EXTENSION hstore;
CREATE EXTENSION ltree;
CREATE EXTENSION citext;
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE DOMAIN country AS char(2);

CREATE TABLE items (
    id bytea, day date, PRIMARY KEY (id, day),
    flag boolean, small smallint, whole integer, big bigint, object oid, single real, double double precision,
    price numeric(12, 2), huge numeric(60, 10), free numeric, cash money,
    letters char(3), words varchar(20), prose text, caseless citext, mood mood, country country,
    photo bytea, one_bit bit(1), bits bit(10), some_bits varbit(12),
    born date, noon time(3), lunch time, zoned_lunch timetz, created timestamp(3), changed timestamp, paid timestamptz,
    wait interval, document json, doc jsonb, page xml, uuid uuid, pairs hstore, label ltree, place point, search tsvector,
    host inet, network cidr, mac macaddr, mac8 macaddr8,
    ints int4range, bigs int8range, decimals numrange, days daterange, times tsrange, instants tstzrange,
    numbers integer[], names text[], prices numeric(6, 2)[], dates date[], stamps timestamp[], docs jsonb[], uuids uuid[],
    moods mood[], fallback integer DEFAULT 7
);

INSERT INTO items VALUES (
    '\x00ff', '2025-01-27',
    true, -32768, 2147483647, 9223372036854775807, 4000000000, 1.1, 0.1234567890123456,
    -1234.50, 12345678901234567890123456789012345678901234567890.0123456789, 0.0000123, 12.34,
    'ab', 'é "q" \x01', '{"a": 1}', 'MiXed', 'glad', 'AT',
    '\x0102fffe', '1', '0100000011', '100000000101',
    '1969-12-31', '12:00:00.123', '23:59:59.999999', '12:00:00.5+00', '1969-12-31 23:59:59.999',
    '2025-01-27 12:00:00.000001', '2025-01-27 12:00:00.123456+09',
    '01:00:00', '{"b":1.10,"a":[1e3]}', '{"a": 12345678901234567890.10}', '<a>b</a>',
    'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', 'a=>1, "b c"=>NULL', 'a.b', '(1.5,-2)', 'a:1 fat:2',
    '192.0.2.1', '192.0.2.0/24', '08:00:2b:01:02:03', '08:00:2b:01:02:03:04:05',
    '[1,5)', '[1,)', '(1.5,2.5]', '[2025-01-01,2025-02-01)', '[2025-01-01 10:00,2025-01-01 11:00)', '[2025-01-01 10:00+02,)',
    '{1,NULL}', '{"a,b","NULL",""}', '{1.50,-0.01}', '{2025-01-27}', '{"2025-01-27 12:00:00.5"}', '{"{\"a\": 1}","\"b\"",[1]}',
    '{a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11}', '{sad}', 1
);

INSERT INTO items (id, day, single, double, price, free, photo, one_bit, bits, lunch, changed, paid, wait, doc, numbers, fallback)
VALUES ('\x02', '0001-01-01', 'NaN', '-Infinity', 0, -128, '', '0', '0000000000', '00:00', 'infinity', '-infinity',
    '-100:00:00.000001', '"text"', '{}', NULL);
INSERT INTO items (id, day, born, created, changed, doc)
VALUES ('\x03', '9999-12-31', 'infinity', '-infinity', '9999-12-31 23:59:59.999999', 'null');
INSERT INTO items (id, day, born) VALUES ('\x04', '2025-01-27', '-infinity');
UPDATE items SET words = 'updated' WHERE id = '\x02';
DELETE FROM items WHERE id = '\x04';

-- The last event of this table lacks what a mirror needs, in each column but the key.
CREATE TABLE lossy (
    id integer PRIMARY KEY, wait interval, born date, some_bits varbit(12), any_bits varbit,
    prose text, photo bytea, doc jsonb, numbers integer[], names text[], uuids uuid[], pairs hstore
);
ALTER TABLE lossy ALTER prose SET STORAGE EXTERNAL, ALTER photo SET STORAGE EXTERNAL, ALTER doc SET STORAGE EXTERNAL,
    ALTER numbers SET STORAGE EXTERNAL, ALTER names SET STORAGE EXTERNAL, ALTER uuids SET STORAGE EXTERNAL,
    ALTER pairs SET STORAGE EXTERNAL;
INSERT INTO lossy SELECT 1, NULL, '0044-03-15 BC', '0011', '00101', long, long::bytea, to_jsonb(long), array_fill(0, '{600}'),
    ARRAY[long], array_fill(gen_random_uuid(), '{150}'), hstore('a', long) FROM repeat('x', 2100) AS long;
UPDATE lossy SET wait = '1 month';
