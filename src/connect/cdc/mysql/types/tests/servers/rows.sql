-- Rows for tables.sql. They are inserted once before the snapshot, and once after it.
SET NAMES utf8mb4, sql_mode = 'ALLOW_INVALID_DATES', time_zone = '+00:00', timestamp = 1700000000;
INSERT INTO integers VALUES ();
INSERT INTO integers VALUES
  (0, 1901, -128, 0, -32768, 0, -8388608, 0, 0, -2147483648, 0, -9223372036854775808, 0, 0, 0, 0, 0, 0),
  (0, 2155, 127, 255, 32767, 65535, 8388607, 16777215, 1, 2147483647, 4294967295, 9223372036854775807,
    9223372036854775807, 99999999, 1, 31, 131071, 18446744073709551615),
  (0, /*M! 2000 + */ 0, -1, 128, -1, 32768, -1, 8388608, 1, -1, 2147483648, -1, 18446744073709551615, 42, 2, 2, 258, 258);
INSERT INTO fractions VALUES ();
INSERT INTO fractions VALUES (0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0),
  (0, -1.5, 1.1, -1234.567, -1.7976931348623157e308, -12345678.1234, -9999999999, -0.01, -0.000000001,
    -9999999999999999999999999999.9999999999, -99999999999999999999999999999999999.999999999999999999999999999999, 1.5),
  (0, 3.4e38, 1e-30, 0.1, 5e-324, 0.1, 9999999999, 1.28, 0.999999999, 1000000000.000000001, 1.5, 9999.99),
  (0, 1.2345678, 16777216, 1, 0.1, 1, 128, -1.28, 0.5, 1, 99999999999999999999999999999999999.999999999999999999999999999999, 0);
INSERT INTO dates (d, dt, dt1, dt3, dt4, dt6, ts, ts2, ts3, ts6) SELECT v, v, v, v, v, v, w, w, w, w FROM (
  SELECT NULL v, NULL w UNION ALL SELECT '1000-01-01 00:00:00', '1970-01-01 00:00:01'
  UNION ALL SELECT '9999-12-31 23:59:59.4', '2038-01-19 03:14:07.4'
  UNION ALL SELECT '1969-12-31 23:59:59.123411', '2024-02-29 12:30:00.123411'
  UNION ALL SELECT '0069-03-04 05:06:07', '2000-01-01 00:00:00.01' UNION ALL SELECT '0100-03-04 05:06:07', NULL) samples;
INSERT INTO zero_dates VALUES (0, 0, 0, 0, 0, 0, 0, 0),
  (0, '2020-00-01', '2020-01-00 01:02:03', 0, '2020-01-00', '2020-00-00', '2020-00-00 01:02:03', NULL);
INSERT INTO times (t, t1, t2, t3, t4, t5, t6) SELECT v, v, v, v, v, v, v FROM (
  SELECT NULL v UNION ALL SELECT '00:00:00' UNION ALL SELECT '23:59:59.123411' UNION ALL SELECT '838:59:59'
  UNION ALL SELECT '-838:59:59' UNION ALL SELECT '-00:00:00.123411' UNION ALL SELECT '-12:34:56.010001') samples;
INSERT INTO strings VALUES ();
INSERT INTO strings VALUES (0, '', '', '', '', '', '', '', '', '', '', '', '', '', ''),
  (0, 'a  ', repeat('😀', 255), 'b  ', repeat('é', 300), 'c ', 'd\n"', 'e\0', repeat('f', 300), X'610000', X'00FF00',
    X'FF', X'FBFF', X'00', repeat(X'80', 300));
INSERT INTO charsets VALUES ();
INSERT INTO charsets VALUES
  (0, 'é€ ', NULL, 'Привет', '日本語ｱ', '中文 ', 'é€ ', '😀a', '😀 ', '😀 ', 'é€', 'ü', 'я,ю');
INSERT INTO labels VALUES ();
INSERT INTO labels VALUES (0, 'a', ''), (0, 'b,c', 'a,c'), (0, 'it''s', 'i''s'), (0, 'é', 511), (0, 5, 'h'), (0, 6, 'b'),
  (0, 'unknown', 'b');
INSERT INTO documents (j) VALUES (NULL), ('null'), ('true'), ('"é\\n\\u0001\\"\\\\/😀\\u007f\\b\\f\\t\\r"'), ('{}'), ('[]'),
  ('{"b": [1, -1, 32768, -32769, 65536, 4294967296, -9223372036854775808, 18446744073709551615], "aa": {"": null}, "a": false}'),
  ('[0.1, 1.0, -0.0, 1e15, 1e14, 123456789012345678.0, 1234567890123456.7, 1e-5, 1.5e-15, 1e-16, 1.7976931348623157e308, 5e-324]'),
  (json_array(1.50, -0.001, CAST('2020-01-02' AS DATE), CAST('-01:02:03.5' AS TIME(1)), CAST('2020-01-02 03:04:05' AS DATETIME)
    /*!80000 , X'00FF', b'101', CAST(repeat('a', 100) AS BINARY) */)),
  (json_object('large', json_array(repeat('a', 66000), 1, 70000, -70000, true), 'z', 2));
INSERT INTO shapes VALUES ();
INSERT INTO shapes VALUES (0, ST_GeomFromText('POINT(1 2)', 4326), ST_GeomFromText('POINT(-1.5 2)'),
  ST_GeomFromText('LINESTRING(0 0, 1 1)'), ST_GeomFromText('POLYGON((0 0, 1 0, 1 1, 0 0))'),
  ST_GeomFromText('MULTIPOINT(0 0, 1 1)'), ST_GeomFromText('MULTILINESTRING((0 0, 1 1))'),
  ST_GeomFromText('MULTIPOLYGON(((0 0, 1 0, 1 1, 0 0)))'), ST_GeomFromText('GEOMETRYCOLLECTION(POINT(1 1))'), 'é');
INSERT INTO shapes (p) VALUES (ST_GeomFromText('POINT(1 2)', 3857));
INSERT INTO defaults VALUES ();
INSERT INTO computed (n, unseen) VALUES (1, 2);
INSERT INTO unique_key (n) VALUES (1);
/*M! INSERT INTO own_types (u) VALUES (NULL), ('123e4567-e89b-12d3-a456-426655440000'), ('00000000-0000-0000-0000-000000000000'), ('f81d4fae-7dec-71d0-a765-00a0c91e6bf6') */;
