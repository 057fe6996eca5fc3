SET NAMES utf8mb4, time_zone = '+00:00';

CREATE TABLE items (
    id binary(2), day date, PRIMARY KEY (id, day),
    flag boolean, tiny tinyint, small smallint unsigned, medium mediumint, whole int unsigned, big bigint,
    biggest bigint unsigned, single float, twice double, price decimal(12, 2), huge decimal(60, 10),
    letters char(3), words varchar(20), prose text, mood enum('sad', 'glad'), colors set('red', 'blue'),
    hash varbinary(4), photo blob, one_bit bit(1), bits bit(10), most_bits bit(64),
    born date, vintage year, wait time(6), created datetime, changed datetime(6), paid timestamp(6) NULL,
    doc json, uuid uuid, place point, shape geometry
) CHARACTER SET utf8mb4;

INSERT INTO items VALUES (
    x'00ff', '2025-01-27',
    true, -128, 65535, -8388608, 4294967295, -9223372036854775808,
    18446744073709551615, 1.1, 0.1234567890123456, -1234.50, 12345678901234567890123456789012345678901234567890.0123456789,
    'ab', 'é "q" \\x01', '{"a": 1}', 'glad', 'red,blue',
    x'616263', x'0102fffe', b'1', b'0100000011', x'ff00000000000001',
    '1969-12-31', 2025, '-838:59:58.5', '1969-12-31 23:59:59', '9999-12-31 23:59:59.999999', '2025-01-27 12:00:00.123456',
    '{"b":1.10,"a":[1e3]}', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', POINT(1.5, -2), ST_GeomFromText('LINESTRING(0 0,1 1)', 4326)
);

INSERT INTO items (id, day, price, photo, one_bit, bits, doc, place)
VALUES (x'0002', '1000-01-01', 0, '', b'0', b'0', '"text"', POINT(0, 0));
INSERT INTO items (id, day) VALUES (x'ff04', '2025-01-27');
UPDATE items SET words = 'updated' WHERE id = x'0002';
DELETE FROM items WHERE id = x'ff04';
