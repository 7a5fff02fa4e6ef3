stopped 1798715396155                                          
