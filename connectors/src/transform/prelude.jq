# The built-in functions that are written in jq. Each can use those above it.
# `_is_strict` is true within `try`; see strictness.rs.

def error(reason): reason | error;
def not: if . then false else true end;
def select(f): if f then . else empty end;
def map(f): [.[] | f];
def map_values(f): .[] |= f;

def repeat(f): def again: f, again; again;
def recurse(f): def descend: ., (f | descend); descend;
def recurse(f; condition): recurse(f | select(condition));
def recurse: recurse(.[]?);
def while(condition; f): def again: select(condition) | ., (f | again); again;
def until(condition; f): def again: if condition then . else f | again end; again;
def range($stop): range(0; $stop);
def range($start; $stop; $step): $start | while($step > 0 and . < $stop or $step < 0 and . > $stop; . + $step);

def _count: if . >= 0 then . elif _is_strict then error("a count or a depth must not be negative") else 0 end;
def first(f): label $found | f | ., break $found;
def last(f): reduce f as $item ([]; [$item]) | .[];
def limit($count; f): select($count | _count > 0)
  | label $full | foreach f as $item ($count; . - 1; $item, (select(. <= 0) | break $full));
def skip($count; f): foreach f as $item ($count | _count; . - 1; select(. < 0) | $item);
def nth($index; f): first(skip($index; f));
def nth($index): .[$index];
def first: .[0];
def last: .[-1];
def isempty(f): first((f | false), true);
def any(source; f): isempty(source | select(f)) | not;
def any(f): any(.[]; f);
def any: any(.);
def all(source; f): isempty(source | select(f | not));
def all(f): all(.[]; f);
def all: all(.);

def values: select(. != null);
def nulls: select(. == null);
def booleans: select(type == "boolean");
def numbers: select(type == "number");
def strings: select(type == "string");
def arrays: select(type == "array");
def objects: select(type == "object");
def iterables: select(type | . == "array" or . == "object");
def scalars: select(type | . != "array" and . != "object");

def abs: if . < 0 then -. end;
def fabs: if type == "number" or _is_strict then _fabs else abs end;
def toboolean: if . == true or . == "true" then true elif . == false or . == "false" then false
  else error("only true, false and their strings are booleans") end;

def _is_lenient_object: type == "object" and (_is_strict | not);
def _array: if type == "array" then . elif _is_lenient_object then [.[]]
  else error("expected an array, but found a value of the type " + type) end;
def reverse: [.[-1 - range(length)]];
def combinations: def rest: if length > 0 then .[0][] as $head | [$head] + (.[1:] | rest) else [] end;
  if _is_lenient_object then [.[]] end | rest;
def combinations(count): [range(count) as $_ | .] | combinations;
def add(f): [f] | add;
def group_by(f): _array | map([[f], .]) | _group_pairs;
def sort_by(f): [group_by(f)[][]];
def sort: sort_by(.);
def unique_by(f): [group_by(f)[][0]];
def unique: unique_by(.);
def min_by(f): group_by(f)[0][0];
def max_by(f): group_by(f)[-1][-1];
def min: min_by(.);
def max: max_by(.);
def flatten($depth): def items($left): .[] | if type == "array" and $left != 0 then items($left - 1) end;
  [items($depth | _count)];
def flatten: flatten(1000);
def transpose: [range(map(length) | max // 0) as $index | map(.[$index])];
def in(whole): . as $key | whole | has($key);
def inside(whole): . as $part | whole | contains($part);
def index($part): indices($part)[0];
def rindex($part): indices($part)[-1];
def IN(candidates): . as $value | any(candidates; . == $value);
def IN(source; candidates): any(source; IN(candidates));
def INDEX(rows; key): reduce rows as $row ({}; .[$row | key | tostring] = $row);
def INDEX(key): INDEX(.[]; key);

def keys: keys_unsorted | sort;
def to_entries: [keys_unsorted[] as $key | {$key, value: .[$key]}];
def _entry_key: (.key // .Key // .name // .Name) as $key
  | if ($key | type) == "string" or _is_strict then $key else .key // .k // .name // .Name // .Key // .K | tostring end;
def _entry_value: if has("value") then .value elif has("Value") then .Value else .v end;
def from_entries: map({(_entry_key): _entry_value}) | add // {};
def with_entries(f): to_entries | map(f) | from_entries;
def paths(f): path(if _is_strict then . else .[]? end | .. | select(f)) | select(. != []);
def paths: path(.[]? | ..);
def leaf_paths: paths(scalars);
def setpath(keys; value): value as $value | keys as $keys | getpath($keys) = $value;
def del(f): f |= empty;
def pick(f): . as $whole | reduce path(f) as $keys (null; getpath($keys) = ($whole | getpath($keys)));
def walk(f): def visit: if type == "array" then map(visit) elif type == "object" then .[] |= visit end | f; visit;

def trim: ltrim | rtrim;
def _is_trimmed: type == "string" or _is_strict;
def ltrimstr($prefix): if _is_trimmed and startswith($prefix) then .[$prefix | length:] end;
def rtrimstr($suffix): if _is_trimmed and endswith($suffix) then .[:length - ($suffix | length)] end;
def trimstr($ends): ltrimstr($ends) | rtrimstr($ends);
def split($separator): if type == "string" then . / $separator else error("only a string can be split") end;

def _flags: if type == "array" then .[1] else null end;
def _source: if type == "array" then .[0] end;
def match(pattern; flags): _search("matches"; flags; pattern)[];
def match($pattern): match($pattern | _source; $pattern | _flags);
def test(pattern; flags): _search("pieces"; flags; pattern) | length > 1;
def test($pattern): test($pattern | _source; $pattern | _flags);
def capture(pattern; flags): _search("pieces"; flags; pattern)[] | objects;
def capture($pattern): capture($pattern | _source; $pattern | _flags);
def scan($pattern; $flags): match($pattern; "g" + $flags) | if .captures == [] then .string else [.captures[].string] end;
def scan($pattern): scan($pattern; null);
def splits($pattern; $flags): _search("pieces"; "g" + $flags; $pattern)[] | strings;
def splits($pattern): splits($pattern; null);
def split($pattern; $flags): [splits($pattern; $flags)];
def sub($pattern; replacement; $flags):
  _search("pieces"; $flags; $pattern) as $pieces
  # The nth result has the nth replacement of each match, with the text before that match.
  | [range(($pieces | length - 1) / 2) | (2 * .) as $at | [$pieces[$at] + ($pieces[$at + 1] | replacement)]] as $edits
  | (range(reduce ($edits[] | length) as $count (0; if . < $count then $count end)) as $nth
    | [$edits[][$nth] // empty, $pieces[-1]] | add) // .;
def sub($pattern; replacement): sub($pattern; replacement; null);
def gsub($pattern; replacement; $flags): sub($pattern; replacement; "g" + $flags);
def gsub($pattern; replacement): sub($pattern; replacement; "g");

def todateiso8601: strftime("%Y-%m-%dT%H:%M:%SZ");
def todate: todateiso8601;
def fromdate: fromdateiso8601;

def _replace($old; $new): split($old) | join($new);
def @text: tostring;
def @json: tojson;
def @base64: tostring | _base64;
def @base64d: tostring | _base64d;
def @uri: tostring | _uri;
def @urid: tostring | _urid;
def _without_nul: _replace("\u0000"; "\\0");
def _cells(escape): _array | map(if type == "string" then escape | _without_nul elif tojson == "null" then null end);
def @html: tostring | _replace("&"; "&amp;") | _replace("<"; "&lt;") | _replace(">"; "&gt;") | _replace("'"; "&apos;")
  | _replace("\""; "&quot;") | _without_nul;
def @csv: _cells("\"" + _replace("\""; "\"\"") + "\"") | join(",");
def @tsv: _cells(_replace("\\"; "\\\\") | _replace("\t"; "\\t") | _replace("\n"; "\\n") | _replace("\r"; "\\r"))
  | join("\t");

def debezium:
  def has_schema: type == "object" and has("schema") and has("payload");
  def key: (fromjson? // null) as $key | if $key | has_schema then $key | _debezium(null) | tojson end;
  def row: .payload.source.connector as $connector
    | {schema: first((.schema.fields[] | select(.field == "after")), null), payload: .payload.after}
    | _debezium($connector);
  # Heartbeats, changes of a schema and the boundaries of transactions have such names.
  def is_notice: .payload.op == "m" or (.payload.op == null and (.schema.name // "" | startswith("io.debezium.")));
  if .tags["kafka.key"] then .tags["kafka.key"] |= key end
  | if .body == "" then .
    elif .body | has_schema | not then error("the event has no schema; give Debezium's JSON converters `schemas.enable: true`")
    elif .body | is_notice then empty
    elif .body.payload.op == "d" then .body = "" | .tags["kafka.tombstone"] = "true"
    elif .body.payload.op == "t" then error("the source table was truncated, which a binding cannot mirror")
    elif .body.payload.after == null then error("the event has no row in `after`; send Debezium's whole envelope")
    else .body |= row
    end;
