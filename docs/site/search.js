// Adds Chinese to mdBook's search. The index has only English words, but it also stores the text of each section.
// A query with Chinese characters searches that text for substrings.
(() => {
  const TITLE_WEIGHT = 10;
  const searchWords = elasticlunr.Index.prototype.search;

  function occurrences(text, term) {
    return text.toLowerCase().split(term).length - 1;
  }

  elasticlunr.Index.prototype.search = function (query, options) {
    if (!/\p{Script=Han}/u.test(query)) {
      return searchWords.call(this, query, options);
    }

    const terms = query.toLowerCase().match(/\p{Script=Han}+|\w+/gu);
    const results = [];
    for (const [ref, doc] of Object.entries(this.documentStore.docs)) {
      const scores = terms.map((term) => TITLE_WEIGHT * occurrences(doc.title, term) + occurrences(doc.body, term));
      if (!scores.includes(0)) {
        results.push({ ref, doc, score: scores.reduce((sum, score) => sum + score) });
      }
    }
    return results.sort((a, b) => b.score - a.score);
  };
})();
