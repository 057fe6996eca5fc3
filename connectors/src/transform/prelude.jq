# The built-in functions that jaq-core lacks or defines differently from jq. A later definition hides an earlier one.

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
def fabs: abs;
def toboolean: if . == true or . == "true" then true elif . == false or . == "false" then false
  else error("only true, false and their strings are booleans") end;

def add(f): [f] | add;
def group_by(f): map([[f], .]) | _group_pairs;
def sort_by(f): [group_by(f)[][]];
def sort: sort_by(.);
def unique_by(f): [group_by(f)[][0]];
def unique: unique_by(.);
def min_by(f): group_by(f)[0][0];
def max_by(f): group_by(f)[-1][-1];
def min: min_by(.);
def max: max_by(.);
def flatten($depth): [.[] | if type == "array" and $depth > 0 then flatten($depth - 1)[] end];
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
def from_entries: map({
    (.key // .k // .name // .Name // .Key // .K | tostring): (if has("value") then .value elif has("v") then .v else .Value end)
  }) | add // {};
def with_entries(f): to_entries | map(f) | from_entries;
def paths: iterables | key_values[] as [$key, $value] | [$key], [$key] + ($value | paths);
def paths(f): . as $whole | paths | select(. as $path | $whole | getpath($path) | f);
def leaf_paths: paths(scalars);
def delpaths($paths): del($paths[] as $path | getpath($path));

def trim: ltrim | rtrim;
def ltrimstr($prefix): if type == "string" and startswith($prefix) then .[$prefix | length:] end;
def rtrimstr($suffix): if type == "string" and endswith($suffix) then .[:length - ($suffix | length)] end;
def split($separator): if type == "string" then . / $separator else error("only a string can be split") end;

def _named: [.captures[] | select(.name) | {(.name): .string}] | add // {};
def match($pattern; $flags): _split_at_matches($pattern; $flags)[] | objects;
def match($pattern): match($pattern; null);
def test($pattern; $flags): _split_at_matches($pattern; $flags) | length > 1;
def test($pattern): test($pattern; null);
def capture($pattern; $flags): match($pattern; $flags) | _named;
def capture($pattern): capture($pattern; null);
def scan($pattern; $flags): match($pattern; "g" + $flags) | if .captures == [] then .string else [.captures[].string] end;
def scan($pattern): scan($pattern; null);
def splits($pattern; $flags): _split_at_matches($pattern; "g" + $flags)[] | strings;
def splits($pattern): splits($pattern; null);
def split($pattern; $flags): [splits($pattern; $flags)];
def sub($pattern; replacement; $flags):
  _split_at_matches($pattern; $flags) | map(if type == "object" then first((_named | replacement), .string) end) | add;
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
def @html: tostring | _replace("&"; "&amp;") | _replace("<"; "&lt;") | _replace(">"; "&gt;") | _replace("'"; "&#39;")
  | _replace("\""; "&quot;");
def @csv: map(if type == "string" then "\"" + _replace("\""; "\"\"") + "\"" end) | join(",");
def @tsv: map(if type == "string" then _replace("\\"; "\\\\") | _replace("\t"; "\\t") | _replace("\n"; "\\n")
  | _replace("\r"; "\\r") end) | join("\t");
