// Choices that this browser remembers: the colours, and how far back the plots go.

// Calls `chosen` with the present value, and again whenever the user chooses another one.
export function choose(fieldset, chosen) {
  const key = `aioraft-${fieldset.id}`;
  const inputs = [...fieldset.querySelectorAll("input")];
  const before = inputs.find(({ value }) => value === remembered(key));
  if (before) before.checked = true;
  chosen(inputs.find(({ checked }) => checked).value);
  fieldset.addEventListener("change", ({ target }) => {
    chosen(target.value);
    try {
      localStorage.setItem(key, target.value);
    } catch {
      // Then the choice holds until the page is closed.
    }
  });
}

function remembered(key) {
  try {
    return localStorage.getItem(key);
  } catch {
    return null; // a browser may forbid the storage
  }
}
