#!/usr/bin/env python3
# A step of api.sh: prints rustdoc's JSON of a crate, with the items that it uses of the other
# crates in its folder as its own. cargo-semver-checks does not follow re-exports across crates: it
# would miss changes of such items, and report those that moved to another crate as removed.
# Arguments: the folder and the crate's name.
import gc
import json
import sys
from pathlib import Path

# The fields of rustdoc's format that hold ids of items.
IDS = {"id", "items", "impls", "implementations", "variants", "fields", "tuple"}

gc.disable()  # nothing becomes garbage, and searching for it takes most of the time
crates = {file.stem: json.loads(file.read_text()) for file in Path(sys.argv[1]).glob("*.json")}
defined = {
    (it["kind"], *it["path"]): (name, key)
    for name, crate in crates.items() for key, it in crate["paths"].items() if it["crate_id"] == 0
}
main, numbers, index, paths, pending = sys.argv[2], {}, {}, {}, []


def renumber(crate, value, field=""):
    """Replaces ids by numbers that are unique among all crates, and notes their items."""
    if isinstance(value, dict):
        return {name: renumber(crate, it, name) for name, it in value.items() if name != "links"}
    if isinstance(value, list):
        return [renumber(crate, it, field) for it in value]
    if field not in IDS or type(value) is not int:
        return value
    place = (crate, str(value))
    if (summary := crates[crate]["paths"].get(str(value))) and summary["crate_id"] != 0:
        place = defined.get((summary["kind"], *summary["path"]), place)
    if place not in numbers:
        pending.append(place)
    return numbers.setdefault(place, len(numbers))


# cargo-semver-checks needs the trait Sized, also if no item names it.
sized = [int(key) for key, it in crates[main]["paths"].items() if it["path"][-1] == "Sized"]
root, *_ = renumber(main, [crates[main]["root"], *sized], "id")
for crate, key in pending:  # grows meanwhile
    if summary := crates[crate]["paths"].get(key):
        paths[numbers[crate, key]] = summary | {"crate_id": min(summary["crate_id"], 1)}
    # Blanket implementations are most of the file, and follow from the other items.
    item = crates[crate]["index"].get(key)
    if item and not item["inner"].get("impl", {}).get("blanket_impl"):
        own = {"links": {}, "crate_id": min(item["crate_id"], 1)}
        index[numbers[crate, key]] = renumber(crate, item) | own
print(json.dumps(crates[main] | {"root": root, "index": index, "paths": paths}))
