// Choices that this browser remembers: the colours, and how far back the plots go.

// Calls `onChange` with the present value, and again whenever the user chooses another one.
export function choose(fieldset, onChange) {
  const key = `aioraft-${fieldset.id}`;
  const inputs = [...fieldset.querySelectorAll("input")];
  const stored = inputs.find(({ value }) => value === storedValue(key));
  if (stored) stored.checked = true;
  onChange(inputs.find(({ checked }) => checked).value);
  fieldset.addEventListener("change", ({ target }) => {
    onChange(target.value);
    try {
      localStorage.setItem(key, target.value);
    } catch {
      // Without storage, the choice lasts only until the page is closed.
    }
  });
}

function storedValue(key) {
  try {
    return localStorage.getItem(key);
  } catch {
    return null; // a browser may forbid the storage
  }
}
